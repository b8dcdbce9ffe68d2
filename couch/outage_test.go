package couch

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/fence/jobs/jobstest"
	"github.com/starintel/fencerider/fence/jobs/outage"
	"github.com/starintel/fencerider/fence/policy"
)

// outageRecorder is a worker without jobs whose signs of trouble a test reads.
type outageRecorder struct {
	jobstest.NoResults
	signs outage.Health
}

func (k *outageRecorder) Health() *outage.Health { return &k.signs }

func TestReadReportsCouchDBOutageToJobs(t *testing.T) {
	t.Parallel()
	responds := func(status int) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(status) }
	}
	cutOff := func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", "100")
		_, _ = io.WriteString(w, "{")
	}
	for name, c := range map[string]struct {
		// couchDB is nil if the worker leaves before any response.
		couchDB http.HandlerFunc
		path    string
		want    outage.Severity
	}{
		"a document":           {responds(http.StatusOK), "/db/doc", outage.Healthy},
		"no such document":     {responds(http.StatusNotFound), "/db/doc", outage.Healthy},
		"an error":             {responds(http.StatusInternalServerError), "/db/doc", outage.Degraded},
		"a load balancer":      {responds(http.StatusBadGateway), "/db/doc", outage.Down},
		"a broken connection":  {func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }, "/db/doc", outage.Down},
		"half a response":      {cutOff, "/db/doc", outage.Down},
		"the worker's timeout": {nil, "/db/doc", outage.Down},
		"the end of a feed":    {nil, "/db/_changes?feed=longpoll", outage.Healthy},
	} {
		t.Run(name, func(t *testing.T) {
			worker, leave := context.WithCancel(t.Context())
			defer leave()
			if c.couchDB == nil {
				c.couchDB = func(_ http.ResponseWriter, r *http.Request) {
					leave()
					<-r.Context().Done()
				}
			}
			server := httptest.NewServer(c.couchDB)
			defer server.Close()
			address, err := url.Parse(server.URL)
			require.NoError(t, err)
			results := &outageRecorder{}
			options := withLimits(t, Options{
				Upstream: clientOf(t, address),
				Gate:     &fencetest.Gate{},
				Memos:    &fencetest.MemoStore{},
				Leases:   &fencetest.Leases{},
				Policy:   func() *policy.Policy { return nil },
			})
			options.Results = results
			handler, err := New(options)
			require.NoError(t, err)
			sidecar := httptest.NewServer(handler)
			began := time.Now()

			r, err := http.NewRequestWithContext(worker, http.MethodGet, sidecar.URL+c.path, nil)
			require.NoError(t, err)
			if res, err := sidecar.Client().Do(r); err == nil {
				_, _ = io.Copy(io.Discard, res.Body)
				res.Body.Close()
			}
			sidecar.Close()

			assert.Equal(t, c.want, results.signs.WorstSince(began))
		})
	}
}
