package operations

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// observed returns the number of writes that an adapter would have decided with each code.
func observed(s *harness.Sidecar, t *testing.T, adapter string) map[string]float64 {
	t.Helper()
	var v struct {
		Mode     string
		Verdicts []struct {
			Adapter, Code string
			Count         float64
		}
		Unprotected []string
	}
	require.NoError(t, json.Unmarshal([]byte(s.StatusJSON(t)), &v))
	if v.Mode != "observe" || len(v.Unprotected) == 0 {
		t.Errorf("the status says mode %q, unprotected %v", v.Mode, v.Unprotected)
	}
	out := map[string]float64{}
	for _, c := range v.Verdicts {
		if c.Adapter == adapter {
			out[c.Code] = c.Count
		}
	}
	return out
}

func TestObserveModeLetsDocumentsPassAndSaysWhatItWouldRefuse(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	s := w.Start("guarded", "FENCERIDER_MODE=observe", "FENCERIDER_LEASE_TARGET_ID=target")
	s.WaitReady()
	// In observe mode a sidecar is ready without its lease.
	leasetest.Eventually(t, "the lease is held", func() bool { return strings.Contains(s.StatusJSON(t), `"fencing_token":1`) })
	large := strings.Repeat("x", 3<<20)
	// write sends every kind of write. Each must be counted with the given code, and stored unchanged.
	write := func(round, code string) {
		t.Helper()
		rev := func(id string) string {
			rev, _ := w.Get(id + round)["_rev"].(string)
			return rev
		}
		for _, x := range []struct {
			method, path, body string
			header             []string
			status             int
			judged             float64
			// code replaces the given one where the lease does not matter.
			code string
		}{
			{"PUT", "/put" + round, `{"n":1,"fence":{"mine":true}}`, nil, 201, 1, ""},
			{"POST", "", `{"_id":"post` + round + `","n":1}`, nil, 201, 1, ""},
			{"POST", "/_bulk_docs", `{"docs":[{"_id":"b1` + round + `"},{"_id":"b2` + round + `"}]}`, nil, 201, 2, ""},
			{"POST", "/_bulk_docs", `{"new_edits":false,"docs":[{"_id":"rep` + round + `","_rev":"1-abc"}]}`, nil, 201, 1, "operation_not_fenced"},
			// A member with the name of the stamp is an ordinary member here.
			{"PUT", "/put" + round + "/att?rev=put", "bytes", []string{"Content-Type", "text/plain"}, 201, 1, "policy_denied"},
			{"PUT", "/post" + round + "/att?rev=post", "bytes", []string{"Content-Type", "text/plain"}, 201, 1, ""},
			{"PUT", "/large" + round + "/att", large, []string{"Content-Type", "text/plain"}, 201, 1, ""},
			{"DELETE", "/b1" + round + "?rev=b1", "", nil, 200, 1, ""},
			{"PUT", "/_local/mine" + round, `{"n":1}`, nil, 201, 1, "operation_not_fenced"},
		} {
			if path, id, ok := strings.Cut(x.path, "?rev="); ok {
				x.path = path + "?rev=" + rev(id)
			}
			want := cmp.Or(x.code, code)
			before := observed(s, t, "couch")[want]
			r := harness.SendThrough(s, x.method, x.path, x.body, x.header...)
			assert.Equal(t, x.status, r.Code, "%s: %s %+v", x.method, x.path, r)
			if n := observed(s, t, "couch")[want] - before; n != x.judged {
				t.Errorf("%s %s: judged %v times as %s, want %v: %v", x.method, x.path, n, want, x.judged, observed(s, t, "couch"))
			}
		}
		for _, id := range []string{"post", "b2", "large"} {
			if doc := w.Get(id + round); doc["fence"] != nil {
				t.Errorf("%s was stamped: %v", id, doc)
			}
		}
		doc := w.Get("put" + round)
		assert.Equal(t, "map[mine:true]", fmt.Sprint(doc["fence"]), "%v", doc)
		assert.NotNil(t, doc["_attachments"], "%v", doc)
		if a := w.Direct(http.MethodGet, "/large"+round+"/att", "", 200); a.Body != large {
			t.Errorf("the attachment has %d bytes", len(a.Body))
		}
	}
	write("-held", "accepted")
	events := s.Events()
	w.InvalidateLease(harness.Identity(t, "target"), "revoked")
	harness.WaitForEvent(t, events, "lease_lost")
	write("-lost", "lease_lost")
	ok, body := s.Readiness()
	assert.True(t, ok, "the sidecar is not ready: %s", body)
	assert.Contains(t, body, "nothing is protected")
	assert.Contains(t, s.Logs(), "this write would be refused and passes")
	assert.Contains(t, s.Logs(), "nothing is protected")
	res, err := http.Get("http://" + s.Admin + "/metrics")
	require.NoError(t, err)
	defer res.Body.Close()
	if b, err := io.ReadAll(res.Body); assert.NoError(t, err) {
		assert.Contains(t, string(b), "fencerider_observing 1")
	}
	// The sidecar's own databases are closed in observe mode, too.
	r, err := http.NewRequest(http.MethodPut, "http://"+s.Couch+"/fencerider-registry/x", strings.NewReader(`{}`))
	require.NoError(t, err)
	w.SetCredentials(r)
	if a, err := w.Send(r); assert.NoError(t, err) {
		assert.Equal(t, http.StatusForbidden, a.Code, "%+v", a)
	}
	s.Stop()
}

func TestObserveModeLetsMessagesPass(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	store, addr := harness.Link(t, w.Valkey)
	s := w.Start("guarded", "FENCERIDER_MODE=observe", "FENCERIDER_VALKEY_URL="+addr)
	s.WaitReady()
	k := s.Worker()
	k.MustPublish("no lease")
	// Writes do not wait for the lease store.
	store.SetDown(true)
	k.MustPublish("no store")
	if r, err := s.Put("doc", `{}`); assert.NoError(t, err) {
		assert.Equal(t, http.StatusCreated, r.Code, "%+v", r)
	}
	ch, err := k.Conn.Channel()
	require.NoError(t, err)
	require.NoError(t, ch.Tx())
	require.NoError(t, ch.PublishWithContext(context.Background(), "", w.Queue, false, false, amqp091.Publishing{Body: []byte("in a transaction")}))
	require.NoError(t, ch.TxCommit())
	ms := w.DrainQueue()
	assert.Equal(t, "no lease/0 no store/0 in a transaction/0", harness.Bodies(ms))
	for _, m := range ms {
		if len(m.Headers) != 0 {
			t.Errorf("%s carries %v", m.Body, m.Headers)
		}
	}
	v := observed(s, t, "rabbit")
	assert.Equal(t, float64(3), v["lease_lost"], "%v", v)
}
