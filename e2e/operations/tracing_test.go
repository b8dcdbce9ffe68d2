package operations

import (
	"encoding/hex"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"
	collector "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	spans "go.opentelemetry.io/proto/otlp/trace/v1"
	"google.golang.org/protobuf/proto"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
)

// startCollector returns a collector, and its spans by trace, which mu guards.
func startCollector(t *testing.T) (srv *httptest.Server, mu *sync.Mutex, got map[string][]*spans.Span) {
	t.Helper()
	mu, got = &sync.Mutex{}, map[string][]*spans.Span{}
	srv = httptest.NewServer(http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		raw, err := io.ReadAll(r.Body)
		var req collector.ExportTraceServiceRequest
		if err != nil || r.URL.Path != "/v1/traces" || proto.Unmarshal(raw, &req) != nil {
			rw.WriteHeader(http.StatusBadRequest)
			return
		}
		mu.Lock()
		defer mu.Unlock()
		for _, rs := range req.ResourceSpans {
			for _, ss := range rs.ScopeSpans {
				for _, s := range ss.Spans {
					got[hex.EncodeToString(s.TraceId)] = append(got[hex.EncodeToString(s.TraceId)], s)
				}
			}
		}
	}))
	t.Cleanup(srv.Close)
	return srv, mu, got
}

func TestAttemptGetsASpanInItsJobsTraceWithoutItsKey(t *testing.T) {
	t.Parallel()
	const trace, parent = "4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7"
	w := harness.NewWorld(t)
	w.WithJobs()
	srv, mu, got := startCollector(t)
	k := harness.StartJobConsumer(w, "plain", "FENCERIDER_OTLP_ENDPOINT="+srv.URL)
	headers := amqp091.Table{"task": "ship", "target": "order-7", "traceparent": "00-" + trace + "-" + parent + "-01"}
	require.NoError(t, w.Channel.Publish("", w.Queue+"-jobs", false, false, amqp091.Publishing{Headers: headers, MessageId: "order-7"}))

	require.NoError(t, harness.AwaitJob(w, k.Jobs).Reject(false))
	k.CloseChannel()
	k.Stop()

	mu.Lock()
	defer mu.Unlock()
	require.Len(t, got[trace], 1)
	span := got[trace][0]
	require.Equal(t, "job rejected "+parent, span.Name+" "+span.Status.GetMessage()+" "+hex.EncodeToString(span.ParentSpanId))
	require.Contains(t, span.String(), "ship")
	require.NotContains(t, span.String(), "order-7")
}

// TestSpansGoToTheCollector checks the spans that a collector gets, and that writes do not wait for
// a collector that is down.
func TestSpansGoToTheCollector(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	srv, mu, got := startCollector(t)
	const document, message, unsampled = "4bf92f3577b34da6a3ce929d0e0e4736", "0af7651916cd43dd8448eb211c80319c", "11111111111111111111111111111111"
	put := func(s *harness.Sidecar, doc, parent string, want int) {
		t.Helper()
		a := harness.SendThrough(s, http.MethodPut, "/"+doc, `{}`, "traceparent", parent)
		require.Equal(t, want, a.Code, "%+v", a)
	}
	s := w.StartWithLease("guarded", "target", "FENCERIDER_OTLP_ENDPOINT="+srv.URL)
	put(s, "a", "00-"+document+"-00f067aa0ba902b7-01", http.StatusCreated)
	put(s, "b", "00-"+unsampled+"-00f067aa0ba902b7-00", http.StatusCreated)
	k := s.Worker()
	d, err := k.Channel.PublishWithDeferredConfirmWithContext(t.Context(), "", w.Queue, false, false, amqp091.Publishing{Headers: amqp091.Table{"traceparent": "00-" + message + "-b7ad6b7169203331-01"}, Body: []byte("m")})
	require.NoError(t, err)
	ok, err := d.WaitContext(t.Context())
	require.NoError(t, err)
	require.True(t, ok, "the publish is refused")
	w.InvalidateLease(harness.Identity(t, "target"), leaseclient.StateRevoked)
	put(s, "c", "00-"+document+"-00f067aa0ba902b7-01", http.StatusForbidden)
	s.Stop() // the sidecar exports the remaining spans at its end
	mu.Lock()
	defer mu.Unlock()
	names := func(trace, parent string) []string {
		var out []string
		for _, s := range got[trace] {
			name := s.Name
			if s.Status.GetCode() == spans.Status_STATUS_CODE_ERROR {
				name += " " + s.Status.GetMessage()
			}
			if s.Name == "begin" && hex.EncodeToString(s.ParentSpanId) != parent {
				t.Errorf("its parent is %x", s.ParentSpanId)
			}
			if s.EndTimeUnixNano < s.StartTimeUnixNano {
				t.Errorf("%s ends before it starts", s.Name)
			}
			out = append(out, name)
		}
		slices.Sort(out)
		return out
	}
	if n := names(document, "00f067aa0ba902b7"); !slices.Equal(n, []string{"begin", "begin lease_lost", "end", "upstream"}) {
		t.Errorf("of the document: %q", n)
	}
	if n := names(message, "b7ad6b7169203331"); !slices.Equal(n, []string{"begin", "end", "upstream"}) {
		t.Errorf("of the message: %q", n)
	}
	if len(got) != 2 {
		t.Errorf("%d traces", len(got))
	}

	// Writes do not wait for a collector that is down.
	srv.Close()
	s = w.StartWithLease("guarded", "other", "FENCERIDER_OTLP_ENDPOINT="+srv.URL)
	put(s, "d", "00-"+document+"-00f067aa0ba902b7-01", http.StatusCreated)
	s.Stop()
}
