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

// keptSigns is a worker without jobs whose signs of trouble a test reads.
type keptSigns struct {
	jobstest.NoResults
	signs outage.Signs
}

func (k *keptSigns) Signs() *outage.Signs { return &k.signs }

func TestReadTellsTheJobsOfTroubleAtCouchDB(t *testing.T) {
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
		want    outage.Trouble
	}{
		"a document":           {responds(http.StatusOK), "/db/doc", outage.NoTrouble},
		"no such document":     {responds(http.StatusNotFound), "/db/doc", outage.NoTrouble},
		"an error":             {responds(http.StatusInternalServerError), "/db/doc", outage.Unclear},
		"a load balancer":      {responds(http.StatusBadGateway), "/db/doc", outage.Down},
		"a broken connection":  {func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }, "/db/doc", outage.Down},
		"half a response":      {cutOff, "/db/doc", outage.Down},
		"the worker's timeout": {nil, "/db/doc", outage.Down},
		"the end of a feed":    {nil, "/db/_changes?feed=longpoll", outage.NoTrouble},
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
			results := &keptSigns{}
			options := withLimits(t, Options{
				Upstream: clientOf(t, address),
				Gate:     &fencetest.Gate{},
				Memory:   &fencetest.Memory{},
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

			assert.Equal(t, c.want, results.signs.Since(began))
		})
	}
}
