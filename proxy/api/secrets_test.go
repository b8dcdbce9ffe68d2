package api_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus/promhttp"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/proxy/apikey"
	"github.com/starintel/fencerider/proxy/audit"
)

// outside is everything that leaves the process but for the log: what was
// answered, audited and counted, each with whom it concerns.
func (f *fixture) outside(t testing.TB) []told {
	t.Helper()
	f.mu.Lock()
	defer f.mu.Unlock()
	out := append([]told(nil), f.told...)
	for _, e := range f.events {
		out = append(out, told{e.PrincipalID, string(encode(t, e))})
	}
	for _, line := range f.sink.kept() {
		out = append(out, told{"", line})
	}
	w := httptest.NewRecorder()
	promhttp.HandlerFor(f.metrics.Registry, promhttp.HandlerOpts{}).ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/metrics", nil))
	return append(out, told{"", w.Body.String()})
}

// logged is every line of the log.
func (f *fixture) logged(t testing.TB) []told {
	t.Helper()
	var out []told
	for _, e := range f.observed.All() {
		out = append(out, told{"", e.Message + " " + string(encode(t, e.ContextMap()))})
	}
	return out
}

// absent fails when a text is in one of the places.
func absent(t *testing.T, places []told, secrets map[string]string) {
	t.Helper()
	for _, p := range places {
		for what, s := range secrets {
			if s != "" && strings.Contains(p.body, s) {
				t.Errorf("%s is told: %.400s", what, p.body)
			}
		}
	}
}

// password is that of a URL.
func password(t *testing.T, raw string) string {
	t.Helper()
	u, err := url.Parse(raw)
	require.NoError(t, err)
	p, _ := u.User.Password()
	return p
}

// backendError is the text of a failure of the store, which only the log may
// hold.
const backendError = "read tcp 10.9.8.7:6379: connection reset by peer"

// secretsOf are texts that may be nowhere. The caller's own secrets are given.
func (f *fixture) secretsOf(t *testing.T, keys ...string) map[string]string {
	t.Helper()
	out := map[string]string{
		"the store's password": password(t, leasetest.Service(t, "FENCERIDER_TEST_VALKEY_URL")), "the administrator's password at the store": password(t, leasetest.Service(t, "FENCERIDER_TEST_VALKEY_ADMIN_URL")),
		"CouchDB's password": "couch-marker", "the pepper": "pepper-marker", "a hash of a key": "$argon2id$", "metadata": "metadata-marker",
		"a lock key": leaseclient.LockKeyPrefix, "a key name": f.ns, "a part of a body": "body-marker", "a wrong key's secret": "wrongsecretmarker",
	}
	for i, k := range keys {
		out["the secret of key "+itoa(uint64(i))] = k[strings.LastIndexByte(k, '_')+1:]
	}
	for _, target := range []string{"x", "y", "free"} {
		out["the digest of the lock "+target] = strings.TrimPrefix(identity(target).LockKey(), leaseclient.LockKeyPrefix)
	}
	return out
}

// othersFields name the work of the other owner.
var othersFields = map[string]string{
	"another's principal": "prn_other-marker", "another's client": "client_other-marker", "another's instance": "instance_other-marker",
	"another's execution": "execution_other-marker", "another's job": "job_other-marker", "another's trace": "trace_other-marker",
}

func TestNothingThatLeavesTheProcessHoldsASecretOrAnothersFields(t *testing.T) {
	f := newFixture(t)
	other := f.holder(t, "other-marker", everything())
	marked := fields{
		"service_instance_id": "instance_other-marker", "execution_id": "execution_other-marker", "job_id": "job_other-marker", "trace_id": "trace_other-marker",
		"metadata": fields{"note": "metadata-marker"},
	}
	y := other.want(t, "acquire", acquiring(identity("y")).and(marked), leaseclient.CodeAcquired).Lease
	// Nothing of history: whoever may read the audit sees who held what.
	c := f.holder(t, "a", may(apikey.Lease, apikey.Read))
	admin := f.holder(t, "admin", everything())
	x := c.want(t, "acquire", acquiring(identity("x")).and(fields{"metadata": fields{"note": "metadata-marker"}}), leaseclient.CodeAcquired).Lease

	mine := *y
	mine.InstanceID = "instance_1" // what a caller shows of itself is its own
	for op, body := range requestsFor(&mine) {
		if op == "history" || strings.HasPrefix(op, "adopt") {
			continue // these are for the audit, and for whoever was given an envelope
		}
		c.with("star_sk_v1_key_x_wrongsecretmarker").want(t, op, body, leaseclient.CodeInvalidCredential)
		for _, asker := range []caller{c, f.local()} {
			asker.call(t, op, body)
			asker.wrong(t, op, encode(t, body.and(fields{"request_id": "\x01body-marker"})))
			asker.wrong(t, op, []byte(`{"lease_id":"body-marker`))
			asker.wrong(t, op, encode(t, body.and(fields{"deadline_at": "2020-01-01T00:00:00Z"})))
		}
	}
	c.wrong(t, "adopt", encode(t, envelope(x).and(fields{"lock_key": "starintel:target-lease:v1:body-marker"})))
	c.call(t, "adopt", envelope(x))
	c.call(t, "acquire", acquiring(identity("free")).and(fields{"metadata": fields{"password": "body-marker"}}))
	c.call(t, "acquire", acquiring(identity("free")).and(fields{"metadata": fields{"note": "amqp://u:body-marker@host"}}))
	for op, body := range requestsFor(x) {
		c.call(t, op, body)
	}
	f.store.before(func(context.Context) error {
		return &leaseclient.Error{Code: leaseclient.CodeUnavailable, Op: "inspect", Err: errors.New(backendError)}
	})
	c.want(t, "inspect", fields{"lease_id": x.LeaseID}, leaseclient.CodeUnavailable)
	f.store.before(func(context.Context) error { return errors.New(backendError) })
	c.want(t, "inspect", fields{"lease_id": x.LeaseID}, leaseclient.CodeInternal)
	f.store.before(nil)
	admin.want(t, "inspect", naming(y.Identity), leaseclient.CodeInspected)
	admin.want(t, "force-release", taking(y), leaseclient.CodeReleased)
	require.NoError(t, f.audit.Close())

	secrets := f.secretsOf(t, other.key, c.key, admin.key)
	absent(t, f.outside(t), secrets)
	absent(t, f.logged(t), secrets)
	absent(t, f.outside(t), map[string]string{"the store's error": "10.9.8.7", "an address": "dial tcp"})
	var notTheirs []told
	for _, p := range append(f.outside(t), f.logged(t)...) {
		// What the other owner was told and did is its own.
		if p.owner != other.owner && !strings.Contains(p.body, `"principal_id":"prn_other-marker"`) {
			notTheirs = append(notTheirs, p)
		}
	}
	absent(t, notTheirs, othersFields)
	if len(notTheirs) < 100 {
		t.Errorf("only %d places were looked at", len(notTheirs))
	}
}

func TestHistoryIsForTheAuditAndTellsWhoEndedALease(t *testing.T) {
	f := newFixture(t)
	l := f.holder(t, "owner", everything()).acquire(t, "x")
	f.holder(t, "admin", may(apikey.ForceRelease)).want(t, "revoke", taking(l), leaseclient.CodeRevoked)
	f.holder(t, "reader", may(apikey.Read, apikey.Lease, apikey.ForceRelease)).want(t, "history", naming(identity("x")), leaseclient.CodeAccessDenied)
	a := f.holder(t, "auditor", may(apikey.AuditRead)).want(t, "history", naming(identity("x")), leaseclient.CodeListed)
	e := (*a.Entries)[0]
	assert.Equal(t, "prn_admin", e.EndedBy, "%s", a.raw)
	assert.Equal(t, "stuck", e.Reason, "%s", a.raw)
	assert.Equal(t, "inc-7", e.Incident, "%s", a.raw)
	assert.Equal(t, leaseclient.StateRevoked, e.Lease.State, "%s", a.raw)
	assert.NotZero(t, e.EndedAt, "%s", a.raw)
	absent(t, []told{{"", string(a.raw)}}, f.secretsOf(t))
}

func TestReasonKeepsNoSecret(t *testing.T) {
	f := newFixture(t)
	owner, admin := f.holder(t, "owner", everything()), f.holder(t, "admin", everything())
	reason := fields{"reason": "leaked: " + owner.key + " and amqp://scan:body-marker@broker.test/"}

	for op, code := range map[string]leaseclient.Code{"force-release": leaseclient.CodeReleased, "revoke": leaseclient.CodeRevoked} {
		request := taking(owner.acquire(t, op)).and(reason)
		f.holder(t, "reader-"+op, may(apikey.Read)).want(t, op, request, leaseclient.CodeAccessDenied)
		admin.want(t, op, request, code)
		assert.True(t, admin.want(t, op, request, code).Replayed)
		history := admin.want(t, "history", naming(identity(op)), leaseclient.CodeListed)
		assert.Equal(t, "leaked: star_sk_v1_*** and amqp://***@broker.test/", (*history.Entries)[0].Reason)
	}

	require.NoError(t, f.audit.Close())
	secrets := map[string]string{"the key": owner.key, "the password": "body-marker"}
	absent(t, f.outside(t), secrets)
	absent(t, f.logged(t), secrets)
	absent(t, []told{{"", fmt.Sprint(f.dump(t))}}, secrets)
}

func TestFailureOfADatabaseOfEventsTellsNoPassword(t *testing.T) {
	f := newFixture(t, func(s *settings) {
		u := &url.URL{Scheme: "http", Host: "127.0.0.1:1", User: url.UserPassword("admin", "couch-marker")}
		s.sinks = []audit.Sink{audit.OpenCouch(client.New(u, client.Options{}), "events")}
	})
	l := f.holder(t, "a", everything()).acquire(t, "x")
	admin := f.holder(t, "admin", everything())
	if err := f.audit.RecordDurably(t.Context(), audit.Event{EventType: audit.TypeReload, Code: leaseclient.CodeListed}); err == nil {
		t.Fatal("the database is there")
	}
	admin.want(t, "revoke", taking(l), leaseclient.CodeUnavailable)
	require.NoError(t, f.audit.Close())
	if f.observed.FilterMessage("an audit event was not kept").Len() == 0 {
		t.Error("nobody is told")
	}
	secrets := f.secretsOf(t, admin.key)
	absent(t, f.logged(t), secrets)
	maps.Copy(secrets, map[string]string{"the database's address": "127.0.0.1:1", "its user": "admin:"})
	absent(t, f.outside(t), secrets)
}
