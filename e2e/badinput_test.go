package e2e

import (
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// sendRaw sends bytes to an address and returns the whole answer.
func sendRaw(t *testing.T, addr string, in []byte) string {
	t.Helper()
	c, err := net.Dial("tcp", addr)
	require.NoError(t, err)
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(20 * time.Second))
	_, _ = c.Write(in)
	if tc, ok := c.(*net.TCPConn); ok {
		_ = tc.CloseWrite()
	}
	out, _ := io.ReadAll(c)
	return string(out)
}

func TestBadInputDoesNotAffectOtherClients(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	s := w.StartWithLease("guarded", "target", "FENCERIDER_LEASE_TTL=30s")
	k := s.Worker()
	k.MustPublish("before")

	handshake := "AMQP\x00\x00\x09\x01"
	for in, want := range map[string]string{
		"GET / HTTP/1.1\r\n\r\n":                                 handshake,
		"\x16\x03\x01\x02\x00\x01\xfc":                           handshake,
		"AMQP\x03\x01\x00\x00":                                   handshake,
		handshake + "\xff\xff\xff\xff\xff\xff\xff\xff":           "FRAME_ERROR",
		handshake + "\x01\x00\x00\xff\xff\xff\xff" + "oversized": "frame_too_large",
	} {
		if got := sendRaw(t, s.AMQP, []byte(in)); !strings.Contains(got, want) {
			t.Errorf("%q was answered %q", in, got)
		}
	}

	// A client sends half a frame, and then nothing.
	sendRaw(t, s.AMQP, []byte(handshake+"\x01\x00\x00\x00"))

	if got := sendRaw(t, s.Couch, []byte("\x00\x01\x02garbage\r\n\r\n")); !strings.Contains(got, "400") {
		t.Errorf("garbage on the CouchDB port was answered %q", got)
	}
	for body, want := range map[string]int{`{"a":`: 400, `[]`: 400, `"x"`: 400, "{\"a\":\"\xff\"}": 400, `{"_rev":1}`: 400} {
		if a, err := s.Put("bad", body); assert.NoError(t, err, "%q", body) {
			assert.Equal(t, want, a.Code, "%q: %+v", body, a)
		}
	}

	for body, field := range map[string]string{
		`{`: "body", `[]`: "body", `{"target_id":7}`: "target_id", `{"target_id":"x","nonsense":1}`: "nonsense", `{"target_id":"x","target_id":"y"}`: "duplicate field",
		`{"target_id":"a b"}`: "target_id", `{"target_id":"x","deadline_at":"soon"}`: "deadline_at", `{"target_id":"x","ttl_ms":1}`: "ttl_ms",
	} {
		a := s.Control("/v1/leases/acquire", body)
		assert.Equal(t, http.StatusBadRequest, a.Code, "%s: %+v", body, a)
		assert.Contains(t, a.Body, field, "%s: %+v", body, a)
	}
	a := s.Control("/v1/nothing", `{}`)
	assert.Equal(t, http.StatusNotFound, a.Code, "%+v", a)

	k.MustPublish("after")
	ms := w.DrainQueue()
	assert.Len(t, ms, 2, harness.Bodies(ms))
	s.Stop()
}

func TestDocumentWithoutAnIdentityIsRefusedByName(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.Policy = filepath.Join(t.TempDir(), "policy.yaml")
	require.NoError(t, os.WriteFile(w.Policy, []byte(`
version: 1
defaults: {tenant_id: tenant, program_id: program, target_namespace: ns, actor_name: actor}
couch:
  rules:
    - {database: `+w.DB+`, identity: {target_id: "{doc.target}"}}
rabbit:
  rules:
    - {exchange: "", routing_key: `+w.Queue+`, identity: {target_id: "{body.target}"}}
`), 0o600))
	s := w.StartWithLease("guarded", "target")

	a, err := s.Put("doc", `{"nothing":1}`)
	if assert.NoError(t, err) {
		assert.Equal(t, 403, a.Code, "%+v", a)
		assert.Equal(t, "policy_denied", a.Header.Get("Fencerider-Code"), "%+v", a)
		assert.Contains(t, a.Body, "doc.target", "%+v", a)
	}

	a, err = s.Put("doc", `{"target":"target"}`)
	if assert.NoError(t, err, "%+v", a) {
		assert.Equal(t, http.StatusCreated, a.Code, "%+v", a)
	}

	a, err = s.Put("doc2", `{"target":"another"}`)
	if assert.NoError(t, err, "%+v", a) {
		assert.Equal(t, "lease_lost", a.Header.Get("Fencerider-Code"), "%+v", a)
	}

	k := s.Worker()
	returns := k.Channel.NotifyReturn(make(chan amqp091.Return, 1))
	if !k.PublishFails("not json") {
		t.Error("a message without an identity was confirmed")
	}
	r := <-returns
	assert.Contains(t, r.ReplyText, "policy_denied")
	k.MustPublish(`{"target":"target"}`)
	s.Stop()
}

// unreachableURL returns the URL with an address where nobody listens.
func unreachableURL(t *testing.T, u *url.URL) string {
	t.Helper()
	v := *u
	v.Host = harness.FreeAddr(t)
	return v.String()
}

func TestUnreachableServices(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	vk, viaValkey := harness.Link(t, w.Valkey)
	cd, viaCouch := harness.Link(t, w.Couch)
	mq, viaAMQP := harness.Link(t, w.AMQP)
	vk.SetDown(true)
	cd.SetDown(true)
	mq.SetDown(true)

	// The lease must outlast the second outage of the lease store. Writes without an outage must not time out.
	s := w.Start("guarded", "FENCERIDER_VALKEY_URL="+viaValkey, "FENCERIDER_COUCHDB_URL="+viaCouch, "FENCERIDER_AMQP_URL="+viaAMQP,
		"FENCERIDER_LEASE_TARGET_ID=target", "FENCERIDER_LEASE_ON_LOSS=reacquire", "FENCERIDER_LEASE_TTL=30s", "FENCERIDER_WRITE_TIMEOUT=6s")
	leasetest.Eventually(t, "the sidecar listens", func() bool { _, err := net.Dial("tcp", s.Admin); return err == nil })

	ok, body := s.Readiness()
	if ok || !strings.Contains(body, `"lease_store","ok":false`) || strings.Contains(body, "127.0.0.1") {
		t.Errorf("readiness without any service: %v %s", ok, body)
	}

	a := s.Control("/v1/leases/acquire", `{"target_id":"x"}`)
	assert.Equal(t, 503, a.Code, "%+v", a)
	assert.Equal(t, true, a.JSON()["retryable"], "%+v", a)

	if a, err := s.Put("doc", `{}`); assert.NoError(t, err) {
		assert.NotEmpty(t, a.Header.Get("Fencerider-Code"), "%+v", a)
		assert.GreaterOrEqual(t, a.Code, 400, "%+v", a)
	}

	u := *w.AMQP
	u.Host = s.AMQP
	if _, err := amqp091.Dial(u.String()); err == nil {
		t.Error("connected without a broker")
	}

	// When the services are back, the sidecar recovers by itself.
	vk.SetDown(false)
	cd.SetDown(false)
	mq.SetDown(false)
	s.WaitReady()
	if a, err := s.Put("doc", `{}`); assert.NoError(t, err) {
		assert.Equal(t, http.StatusCreated, a.Code, "%+v", a)
	}
	k := s.Worker()
	k.MustPublish("alive")

	// Without the lease store, a write under a held lease gets another code than with a lost lease.
	vk.SetDown(true)
	a, err := s.Put("doc2", `{}`)
	if c := a.Header.Get("Fencerider-Code"); assert.NoError(t, err) {
		assert.Equal(t, 503, a.Code, "%+v", a)
		if c != "lease_backend_unavailable" {
			assert.Equal(t, "lease_outcome_unknown", c, "%+v", a)
		}
	}
	vk.SetDown(false)
	s.WaitReady()

	cd.SetDown(true)
	if a, err := s.Put("doc3", `{}`); assert.NoError(t, err) {
		assert.Equal(t, 503, a.Code, "%+v", a)
	}
	cd.SetDown(false)

	mq.SetDown(true)
	if !k.PublishFails("cut") {
		t.Error("confirmed without a broker")
	}
	mq.SetDown(false)
	s.Worker().MustPublish("again")

	s.Stop()
	if !strings.Contains(s.Logs(), "shutdown phase done") {
		t.Error("no orderly end")
	}
}

func TestAddressWhereNobodyListens(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	s := w.StartWithLease("guarded", "target", "FENCERIDER_LEASE_TTL=30s")
	s.Stop()

	b := w.Start("guarded", "FENCERIDER_REGISTRY_URL="+w.Couch.String(), "FENCERIDER_COUCHDB_URL="+unreachableURL(t, w.Couch), "FENCERIDER_AMQP_URL="+unreachableURL(t, w.AMQP), "FENCERIDER_LEASE_TARGET_ID=target")
	leasetest.Eventually(t, "the lease is held", func() bool { _, body := b.Readiness(); return strings.Contains(body, `"state":"held"`) })

	if a, err := b.Put("doc", `{}`); assert.NoError(t, err) {
		assert.Equal(t, 503, a.Code, "%+v", a)
		assert.Equal(t, "upstream_unavailable", a.Header.Get("Fencerider-Code"), "%+v", a)
	}

	u := *w.AMQP
	u.Host = b.AMQP
	_, err := amqp091.Dial(u.String())
	if err == nil || !strings.Contains(err.Error(), "upstream_unavailable") {
		t.Errorf("worker heard %v", err)
	}
	b.Stop()
}

func TestUnknownSettingOrPolicyKeyStopsTheStart(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	out, err := w.Command([]string{"FENCERIDER_ARRIVAL_BOUNDS=1s"}, "run").CombinedOutput()
	assert.Error(t, err, "%s", out)
	assert.Contains(t, string(out), "did you mean FENCERIDER_ARRIVAL_BOUND?", "%v", err)
	w.Policy = filepath.Join(t.TempDir(), "policy.yaml")
	require.NoError(t, os.WriteFile(w.Policy, []byte("version: 1\nrabit: {}\n"), 0o600))
	out, err = w.Command(nil, "run").CombinedOutput()
	assert.Error(t, err, "%s", out)
	assert.Contains(t, string(out), `did you mean "rabbit"`, "%v", err)
}
