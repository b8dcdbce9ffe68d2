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

// externalOutputs is everything that leaves the process but for the log: what was
// answered, audited and counted, each with whom it concerns.
func (f *fixture) externalOutputs(t testing.TB) []output {
	t.Helper()
	f.mu.Lock()
	defer f.mu.Unlock()
	out := append([]output(nil), f.told...)
	for _, e := range f.events {
		out = append(out, output{e.PrincipalID, string(encode(t, e))})
	}
	for _, line := range f.sink.stored() {
		out = append(out, output{"", line})
	}
	w := httptest.NewRecorder()
	promhttp.HandlerFor(f.metrics.Registry, promhttp.HandlerOpts{}).ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/metrics", nil))
	return append(out, output{"", w.Body.String()})
}

// logged is every line of the log.
func (f *fixture) logged(t testing.TB) []output {
	t.Helper()
	var out []output
	for _, e := range f.observed.All() {
		out = append(out, output{"", e.Message + " " + string(encode(t, e.ContextMap()))})
	}
	return out
}

// assertNoSecrets fails when a text is in one of the places.
func assertNoSecrets(t *testing.T, outputs []output, secrets map[string]string) {
	t.Helper()
	for _, p := range outputs {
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
	for _, key := range []string{"x", "y", "free"} {
		out["the digest of the lock "+key] = strings.TrimPrefix(identity(key).LockKey(), leaseclient.LockKeyPrefix)
	}
	return out
}

// othersFields name the work of the other owner.
var othersFields = map[string]string{
	"another's principal": "prn_other-marker", "another's client": "client_other-marker", "another's instance": "instance_other-marker",
	"another's execution": "execution_other-marker", "another's job": "job_other-marker", "another's trace": "trace_other-marker",
}

func TestNoOutputContainsSecretsOrOtherOwnersFields(t *testing.T) {
	f := newFixture(t)
	other := f.holder(t, "other-marker", fullGrant())
	marked := fields{
		"service_instance_id": "instance_other-marker", "execution_id": "execution_other-marker", "job_id": "job_other-marker", "trace_id": "trace_other-marker",
		"metadata": fields{"note": "metadata-marker"},
	}
	y := other.want(t, "acquire", acquireBody(identity("y")).and(marked), leaseclient.CodeAcquired).Lease
	// Nothing of history: whoever may read the audit sees who held what.
	c := f.holder(t, "a", grantWith(apikey.Lease, apikey.Read))
	admin := f.holder(t, "admin", fullGrant())
	x := c.want(t, "acquire", acquireBody(identity("x")).and(fields{"metadata": fields{"note": "metadata-marker"}}), leaseclient.CodeAcquired).Lease

	mine := *y
	mine.InstanceID = "instance_1" // what a caller shows of itself is its own
	for op, body := range requestsFor(&mine) {
		if op == "history" || strings.HasPrefix(op, "adopt") {
			continue // these are for the audit, and for whoever was given an envelope
		}
		c.with("star_sk_v1_key_x_wrongsecretmarker").want(t, op, body, leaseclient.CodeInvalidCredential)
		for _, asker := range []caller{c, f.local()} {
			asker.call(t, op, body)
			asker.callInvalid(t, op, encode(t, body.and(fields{"request_id": "\x01body-marker"})))
			asker.callInvalid(t, op, []byte(`{"lease_id":"body-marker`))
			asker.callInvalid(t, op, encode(t, body.and(fields{"deadline_at": "2020-01-01T00:00:00Z"})))
		}
	}
	c.callInvalid(t, "adopt", encode(t, envelope(x).and(fields{"lock_key": "starintel:target-lease:v1:body-marker"})))
	c.call(t, "adopt", envelope(x))
	c.call(t, "acquire", acquireBody(identity("free")).and(fields{"metadata": fields{"password": "body-marker"}}))
	c.call(t, "acquire", acquireBody(identity("free")).and(fields{"metadata": fields{"note": "amqp://u:body-marker@host"}}))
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
	admin.want(t, "inspect", identityBody(y.Identity), leaseclient.CodeInspected)
	admin.want(t, "force-release", revokeBody(y), leaseclient.CodeReleased)
	require.NoError(t, f.audit.Close())

	secrets := f.secretsOf(t, other.key, c.key, admin.key)
	assertNoSecrets(t, f.externalOutputs(t), secrets)
	assertNoSecrets(t, f.logged(t), secrets)
	assertNoSecrets(t, f.externalOutputs(t), map[string]string{"the store's error": "10.9.8.7", "an address": "dial tcp"})
	var notTheirs []output
	for _, p := range append(f.externalOutputs(t), f.logged(t)...) {
		// What the other owner was told and did is its own.
		if p.owner != other.owner && !strings.Contains(p.body, `"principal_id":"prn_other-marker"`) {
			notTheirs = append(notTheirs, p)
		}
	}
	assertNoSecrets(t, notTheirs, othersFields)
	if len(notTheirs) < 100 {
		t.Errorf("only %d places were looked at", len(notTheirs))
	}
}

func TestHistoryNeedsAuditCapabilityAndShowsWhoEndedLease(t *testing.T) {
	f := newFixture(t)
	l := f.holder(t, "owner", fullGrant()).acquire(t, "x")
	f.holder(t, "admin", grantWith(apikey.ForceRelease)).want(t, "revoke", revokeBody(l), leaseclient.CodeRevoked)
	f.holder(t, "reader", grantWith(apikey.Read, apikey.Lease, apikey.ForceRelease)).want(t, "history", identityBody(identity("x")), leaseclient.CodeAccessDenied)
	a := f.holder(t, "auditor", grantWith(apikey.AuditRead)).want(t, "history", identityBody(identity("x")), leaseclient.CodeListed)
	e := (*a.Entries)[0]
	assert.Equal(t, "prn_admin", e.EndedBy, "%s", a.raw)
	assert.Equal(t, "stuck", e.Reason, "%s", a.raw)
	assert.Equal(t, "inc-7", e.Incident, "%s", a.raw)
	assert.Equal(t, leaseclient.StateRevoked, e.Lease.State, "%s", a.raw)
	assert.NotZero(t, e.EndedAt, "%s", a.raw)
	assertNoSecrets(t, []output{{"", string(a.raw)}}, f.secretsOf(t))
}

func TestReasonIsMasked(t *testing.T) {
	f := newFixture(t)
	owner, admin := f.holder(t, "owner", fullGrant()), f.holder(t, "admin", fullGrant())
	reason := fields{"reason": "leaked: " + owner.key + " and amqp://scan:body-marker@broker.test/"}

	for op, code := range map[string]leaseclient.Code{"force-release": leaseclient.CodeReleased, "revoke": leaseclient.CodeRevoked} {
		request := revokeBody(owner.acquire(t, op)).and(reason)
		f.holder(t, "reader-"+op, grantWith(apikey.Read)).want(t, op, request, leaseclient.CodeAccessDenied)
		admin.want(t, op, request, code)
		assert.True(t, admin.want(t, op, request, code).Replayed)
		history := admin.want(t, "history", identityBody(identity(op)), leaseclient.CodeListed)
		assert.Equal(t, "leaked: star_sk_v1_*** and amqp://***@broker.test/", (*history.Entries)[0].Reason)
	}

	require.NoError(t, f.audit.Close())
	secrets := map[string]string{"the key": owner.key, "the password": "body-marker"}
	assertNoSecrets(t, f.externalOutputs(t), secrets)
	assertNoSecrets(t, f.logged(t), secrets)
	assertNoSecrets(t, []output{{"", fmt.Sprint(f.dump(t))}}, secrets)
}

func TestAuditDatabaseFailureRevealsNoPassword(t *testing.T) {
	f := newFixture(t, func(s *settings) {
		u := &url.URL{Scheme: "http", Host: "127.0.0.1:1", User: url.UserPassword("admin", "couch-marker")}
		s.sinks = []audit.Sink{audit.OpenCouch(client.New(u, client.Options{}), "events")}
	})
	l := f.holder(t, "a", fullGrant()).acquire(t, "x")
	admin := f.holder(t, "admin", fullGrant())
	if err := f.audit.RecordDurably(t.Context(), audit.Event{EventType: audit.TypeReload, Code: leaseclient.CodeListed}); err == nil {
		t.Fatal("the database is there")
	}
	admin.want(t, "revoke", revokeBody(l), leaseclient.CodeUnavailable)
	require.NoError(t, f.audit.Close())
	if f.observed.FilterMessage("failed to store an audit event").Len() == 0 {
		t.Error("nobody is told")
	}
	secrets := f.secretsOf(t, admin.key)
	assertNoSecrets(t, f.logged(t), secrets)
	maps.Copy(secrets, map[string]string{"the database's address": "127.0.0.1:1", "its user": "admin:"})
	assertNoSecrets(t, f.externalOutputs(t), secrets)
}
