package couch

import (
	"context"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/leaseclient"
)

// documentRequests are the ways to write a document.
var documentRequests = map[string]struct {
	method, path, body string
	header             map[string]string
}{
	"put":        {http.MethodPut, "/mark", `{}`, nil},
	"bulk":       {http.MethodPost, "/_bulk_docs", `{"docs":[{"_id":"mark"},{"_id":"other"}]}`, nil},
	"attachment": {http.MethodPut, "/mark/note", `text`, nil},
	"copy":       {"COPY", "/source", "", map[string]string{"Destination": "mark"}},
}

func TestWaitForMessagesHasNoTimeLimit(t *testing.T) {
	t.Parallel()
	const timeout = 5 * time.Second
	for name, c := range documentRequests {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			asked := make(chan []leaseclient.Ref, 1)
			s := newSetup(t, func(o *Options) {
				o.Timeout = timeout
				o.AwaitMessages = func(ctx context.Context, leases []leaseclient.Ref) (bool, error) {
					asked <- leases
					<-time.After(timeout)
					return true, ctx.Err()
				}
			})
			s.must(s.do(http.MethodPut, s.direct+"/"+s.db+"/source", `{}`, nil), http.StatusCreated)

			s.must(s.do(c.method, s.url+"/"+s.db+c.path, c.body, c.header), http.StatusCreated)

			s.must(s.do(http.MethodGet, s.direct+"/"+s.db+"/mark", "", nil), http.StatusOK)
			if assert.Len(t, asked, 1, "the waits") {
				assert.Equal(t, []leaseclient.Ref{fencetest.Ref("x", 5)}, <-asked)
			}
		})
	}
}

func TestRequestThatEndsInTheWaitForMessagesWritesNothing(t *testing.T) {
	t.Parallel()
	s := newSetup(t, func(o *Options) {
		o.AwaitMessages = func(context.Context, []leaseclient.Ref) (bool, error) { return true, context.Canceled }
	})
	s.must(s.do(http.MethodPut, s.direct+"/"+s.db+"/source", `{}`, nil), http.StatusCreated)

	for name, c := range documentRequests {
		assert.Contains(t, s.do(c.method, s.url+"/"+s.db+c.path, c.body, c.header).body, leaseclient.CodeDeadlineExceeded, name)
	}

	assert.Empty(t, s.gate.Begun())
}
