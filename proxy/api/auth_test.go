package api_test

import (
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/api"
	"github.com/starintel/fencerider/proxy/apikey"
)

// requestsFor are requests of every operation that would be granted if their
// caller might.
func requestsFor(l *api.Lease) map[string]fields {
	return map[string]fields{
		"acquire": acquireBody(identity("free")), "renew": holderBody(l), "release": holderBody(l), "adopt": envelope(l), "inspect": identityBody(l.Identity),
		"list": {"tenant_id": l.Identity.TenantID, "program_id": l.Identity.ProgramID}, "history": identityBody(l.Identity),
		"force-release": revokeBody(l), "revoke": revokeBody(l), "adopt-starintel": envelope(l).without("lock_key").without("expires_at").and(identityBody(l.Identity)),
	}
}

func TestAllBadCredentialsGetIdenticalResponse(t *testing.T) {
	f := newFixture(t)
	made, good := f.newKey(t, apikey.Key{PrincipalID: "prn_a", ClientID: "client_a", Grant: fullGrant()})
	_, expired := f.newKey(t, apikey.Key{PrincipalID: "prn_a", ClientID: "client_a", Grant: fullGrant(), ExpiresAt: time.Now().Add(-time.Minute)})
	gone, revoked := f.newKey(t, apikey.Key{PrincipalID: "prn_a", ClientID: "client_a", Grant: fullGrant()})
	_, err := f.keys.Revoke(gone.ID)
	require.NoError(t, err)
	secret := good[strings.LastIndexByte(good, '_')+1:]
	c := caller{f: f, http: f.tcp, base: f.remote}
	before := f.dump(t)
	var first string
	for name, shown := range map[string][]string{
		"none": nil, "empty": {""}, "no scheme": {good}, "other scheme": {"Basic " + good}, "scheme only": {"Bearer"}, "malformed": {"Bearer star_sk_v1_x"},
		"unknown id": {"Bearer star_sk_v1_key_unknown_" + secret}, "wrong secret": {"Bearer star_sk_v1_" + made.ID + "_" + strings.Repeat("a", len(secret))},
		"cut": {"Bearer " + good[:len(good)-1]}, "revoked": {"Bearer " + revoked}, "expired": {"Bearer " + expired},
		"two headers": {"Bearer " + good, "Bearer " + good}, "two in one header": {"Bearer " + good + ", Bearer " + good}, "key of another form": {"Bearer " + secret},
	} {
		a := c.callInvalid(t, "acquire", encode(t, acquireBody(identity("x"))), func(r *http.Request) {
			for _, v := range shown {
				r.Header.Add("Authorization", v)
			}
		})
		if first == "" {
			first = a.withoutCorrelationID()
		}
		if a.status != http.StatusUnauthorized || a.Code != leaseclient.CodeInvalidCredential || a.withoutCorrelationID() != first {
			t.Errorf("%s: %d %s, others get %s", name, a.status, a.raw, first)
		}
		if a.header.Get("WWW-Authenticate") != "Bearer" {
			t.Errorf("%s: no challenge: %v", name, a.header)
		}
		if a.event.PrincipalID != "" || a.event.CredentialID != "" || a.event.PrincipalClass != "anonymous" {
			t.Errorf("%s: the event names somebody: %+v", name, a.event)
		}
	}
	f.unchanged(t, before)
	c.with(good).acquire(t, "x")
}

func TestBadCredentialOnTheControlSocketIsNotTheLocalPrincipal(t *testing.T) {
	f := newFixture(t)
	f.local().with("star_sk_v1_key_unknown_abc").want(t, "list", fields{}, leaseclient.CodeInvalidCredential)
	f.local().want(t, "list", fields{}, leaseclient.CodeListed)
}

func TestRevokedKeyIsRefusedFromTheNextRequestOn(t *testing.T) {
	f := newFixture(t)
	made, text := f.newKey(t, apikey.Key{PrincipalID: "prn_a", ClientID: "client_a", Grant: fullGrant()})
	c := caller{f: f, http: f.tcp, base: f.remote, key: text}
	l := c.acquire(t, "x")
	_, err := f.keys.Revoke(made.ID)
	require.NoError(t, err)
	c.want(t, "renew", holderBody(l), leaseclient.CodeInvalidCredential)
	if rec := f.record(t, identity("x")); rec["renewed_at"] != rec["acquired_at"] {
		t.Errorf("the store holds %v", rec)
	}
}

func TestUnreadableKeyFileDeniesEveryone(t *testing.T) {
	f := newFixture(t)
	c := f.holder(t, "a", fullGrant())
	c.want(t, "list", fields{"tenant_id": "t", "program_id": "p"}, leaseclient.CodeListed)
	// The error names the path, which is nobody's business outside.
	require.NoError(t, os.Remove(f.keysPath))
	a := c.want(t, "list", fields{"tenant_id": "t", "program_id": "p"}, leaseclient.CodeUnavailable)
	if strings.Contains(string(a.raw), f.keysPath) || a.event.BackendHealth != "not_asked" {
		t.Errorf("the answer shows the path of the keys, or the store was asked: %s %+v", a.raw, a.event)
	}
}

func TestFailedCredentialsOfOneAddressAreLimited(t *testing.T) {
	f := newFixture(t)
	f.server.SlowDownFailureLimiter()
	good := f.holder(t, "a", fullGrant())
	bad := good.with("star_sk_v1_key_unknown_abc")
	limited := false
	for range 40 {
		a := bad.call(t, "list", fields{})
		if a.Code == leaseclient.CodeRateLimited {
			limited = true
			break
		}
	}
	if !limited {
		t.Fatal("nobody is limited")
	}
	f.local().want(t, "list", fields{}, leaseclient.CodeListed)
	// A valid key gets in all the same, also one that was never shown before.
	good.want(t, "list", fields{"by": "program", "tenant_id": "tenant-main", "program_id": "program-a"}, leaseclient.CodeListed)
	bad.want(t, "list", fields{}, leaseclient.CodeRateLimited)
	good.want(t, "list", fields{"by": "program", "tenant_id": "tenant-main", "program_id": "program-a"}, leaseclient.CodeListed)
}

func TestAPIKeyCannotInvalidateItsOwnLease(t *testing.T) {
	f := newFixture(t)
	c := f.holder(t, "a", fullGrant())
	l := c.acquire(t, "x")
	before := f.dump(t)
	for _, op := range []string{"force-release", "revoke"} {
		a := c.want(t, op, revokeBody(l), leaseclient.CodeAccessDenied)
		assert.Contains(t, a.Msg, "another credential", "%s", a.raw)
	}
	f.unchanged(t, before)
	f.holder(t, "admin", fullGrant()).want(t, "revoke", revokeBody(l), leaseclient.CodeRevoked)
	c.want(t, "release", holderBody(c.acquire(t, "x")), leaseclient.CodeReleased)
}

func TestEveryOperationNeedsItsCapability(t *testing.T) {
	f := newFixture(t)
	l := f.holder(t, "owner", fullGrant()).acquire(t, "x")
	needs := map[string]apikey.Capability{
		"acquire": apikey.Lease, "renew": apikey.Lease, "release": apikey.Lease, "adopt": apikey.Lease, "inspect": apikey.Read, "list": apikey.Read,
		"history": apikey.AuditRead, "force-release": apikey.ForceRelease, "revoke": apikey.ForceRelease, "adopt-starintel": apikey.Lease,
	}
	before := f.dump(t)
	for _, capability := range apikey.Capabilities() {
		var others []apikey.Capability
		for _, c := range apikey.Capabilities() {
			if c != capability {
				others = append(others, c)
			}
		}
		c := f.holder(t, "without-"+strings.ReplaceAll(string(capability), ":", "-"), grantWith(others...))
		for op, body := range requestsFor(l) {
			if needs[op] != capability {
				continue
			}
			a := c.want(t, op, body, leaseclient.CodeAccessDenied)
			assert.Equal(t, leaseclient.CodeAccessDenied.Info().Message, a.Msg, "%s: %s", op, a.raw)
		}
	}
	f.unchanged(t, before)
}

func TestInvalidationNeedsAPIKeyOnControlSocket(t *testing.T) {
	f := newFixture(t)
	l := f.local().acquireLocal(t, "x")
	for _, op := range []string{"force-release", "revoke"} {
		f.local().want(t, op, revokeBody(l), leaseclient.CodeAccessDenied)
		f.local().with(f.holder(t, "plain-"+op, grantWith(apikey.Lease, apikey.Read, apikey.AuditRead)).key).want(t, op, revokeBody(l), leaseclient.CodeAccessDenied)
	}
	if rec := f.record(t, identity("x")); rec["lease_id"] != l.LeaseID {
		t.Errorf("the store holds %v", rec)
	}
	f.local().with(f.holder(t, "admin", grantWith(apikey.ForceRelease)).key).want(t, "revoke", revokeBody(l), leaseclient.CodeRevoked)
	if rec := f.record(t, identity("x")); len(rec) != 0 {
		t.Errorf("the store holds %v", rec)
	}
}

func TestScopeDecidesAndDenialWins(t *testing.T) {
	f := newFixture(t)
	l := f.holder(t, "owner", fullGrant()).acquire(t, "x")
	denied := fullGrant()
	denied.Deny = []apikey.Rule{{Tenant: "*", Program: "*", Actor: "*", Target: "ns/x"}}
	before := f.dump(t)
	for name, g := range map[string]apikey.Grant{
		"empty": {Capabilities: apikey.Capabilities()}, "tenant": grantForScopes("other:*:*:*"), "program": grantForScopes("tenant-main:other:*:*"),
		"actor": grantForScopes("tenant-main:program-a:other:*"), "target": grantForScopes("tenant-main:program-a:actor:ns/y"), "namespace": grantForScopes("tenant-main:program-a:actor:n/*"),
		"an empty part": grantForScopes("tenant-main:program-a::*"), "denied": denied,
	} {
		c := f.holder(t, name[:2], g)
		for _, op := range []string{"acquire", "inspect", "history"} {
			body := identityBody(l.Identity)
			if a := c.want(t, op, body, leaseclient.CodeAccessDenied); a.event.TargetID != "x" || a.event.LeaseID != "" {
				t.Errorf("%s %s: event %+v", name, op, a.event)
			}
		}
	}
	for name, g := range map[string]apikey.Grant{
		"exact": grantForScopes("tenant-main:program-a:actor:ns/x"), "prefix": grantForScopes("tenant-*:prog*:act*:ns/*"), "second rule": grantForScopes("a:*:*:*", "tenant-main:*:*:*"),
	} {
		f.holder(t, name[:2], g).want(t, "inspect", identityBody(l.Identity), leaseclient.CodeInspected)
	}
	f.unchanged(t, before)
	f.local().want(t, "acquire", identityBody(identity("x")).and(fields{"tenant_id": "other"}), leaseclient.CodeAccessDenied)
}

func TestMutationTreatsOtherOwnersLeaseAsMissing(t *testing.T) {
	f := newFixture(t)
	_, wide := f.newKey(t, apikey.Key{PrincipalID: "prn_owner", ClientID: "client", Grant: fullGrant()})
	_, narrow := f.newKey(t, apikey.Key{PrincipalID: "prn_owner", ClientID: "client", Grant: grantForScopes("tenant-main:program-a:actor:ns/other")})
	owner := caller{f: f, http: f.tcp, base: f.remote, key: wide}
	l := owner.acquire(t, "x")
	over := owner.acquire(t, "over")
	owner.want(t, "release", holderBody(over), leaseclient.CodeReleased)
	none := *l
	none.LeaseID = "lease_000_abcdefghijklmnopqrstuvwxyz"
	odd := none
	odd.LeaseID = "something-else"
	before := f.dump(t)
	for who, c := range map[string]caller{
		"another": f.holder(t, "another", fullGrant()), "out of scope": f.holder(t, "narrow", grantForScopes("tenant-main:program-a:actor:ns/other")),
		"the owner out of scope": owner.with(narrow),
	} {
		for _, op := range []string{"renew", "release", "force-release", "revoke"} {
			body := func(l *api.Lease) fields {
				if op == "force-release" || op == "revoke" {
					return revokeBody(l)
				}
				return holderBody(l)
			}
			if who == "another" && (op == "force-release" || op == "revoke") {
				continue // it may
			}
			first := body(l)
			want := strings.ReplaceAll(c.want(t, op, first, leaseclient.CodeLost).withoutCorrelationID(), first["request_id"].(string), "")
			for name, other := range map[string]*api.Lease{"none": &none, "of another form": &odd, "over": over} {
				b := body(other)
				got := c.want(t, op, b, leaseclient.CodeLost)
				if s := strings.ReplaceAll(got.withoutCorrelationID(), b["request_id"].(string), ""); s != want {
					t.Errorf("%s, %s of %s: %s, want %s", who, op, name, s, want)
				}
			}
		}
	}
	f.unchanged(t, before)
	f.local().want(t, "renew", fields{"lease_id": l.LeaseID}, leaseclient.CodeLost)
}

func TestInspectByIDTreatsOutOfScopeLeaseAsMissing(t *testing.T) {
	f := newFixture(t)
	l := f.holder(t, "owner", fullGrant()).acquire(t, "x")
	c := f.holder(t, "narrow", grantForScopes("tenant-main:program-a:actor:ns/other"))
	a := c.want(t, "inspect", fields{"lease_id": l.LeaseID, "request_id": "r"}, leaseclient.CodeNotFound)
	b := c.want(t, "inspect", fields{"lease_id": "lease_000_abcdefghijklmnopqrstuvwxyz", "request_id": "r"}, leaseclient.CodeNotFound)
	assert.Equal(t, a.withoutCorrelationID(), b.withoutCorrelationID(), "%s %s %+v", a.raw, b.raw, a.event)
	assert.Empty(t, a.event.TargetID, "%s %s %+v", a.raw, b.raw, a.event)
	assert.Zero(t, a.event.Token, "%s %s %+v", a.raw, b.raw, a.event)
}

func TestOtherOwnersLeaseIsShownWithoutWorkIDs(t *testing.T) {
	f := newFixture(t)
	l := f.holder(t, "owner", fullGrant()).acquire(t, "x")
	for name, tc := range map[string]struct {
		g  apikey.Grant
		id string
	}{"reader": {grantWith(apikey.Read), ""}, "administrator": {grantWith(apikey.Read, apikey.ForceRelease), l.LeaseID}} {
		c := f.holder(t, name, tc.g)
		a := c.want(t, "inspect", identityBody(l.Identity), leaseclient.CodeInspected)
		b := c.want(t, "list", fields{"tenant_id": "tenant-main", "program_id": "program-a"}, leaseclient.CodeListed)
		want := *l
		want.InstanceID, want.ExecutionID, want.JobID, want.TraceID, want.LeaseID = "", "", "", "", tc.id
		if *a.Lease != want || (*b.Leases)[0] != want {
			t.Errorf("%s sees %+v and %+v, want %+v", name, a.Lease, (*b.Leases)[0], want)
		}
		if a.event.ExecutionID != "" || a.event.JobID != "" || a.event.TraceID != "" || a.event.LeaseID != tc.id {
			t.Errorf("%s: event %+v", name, a.event)
		}
	}
}

func TestZeroTokenOnControlSocketIsNotTreatedAsOmitted(t *testing.T) {
	f := newFixture(t)
	l := f.local().acquireLocal(t, "x")
	a := f.local().callInvalid(t, "renew", encode(t, fields{"lease_id": l.LeaseID, "fencing_token": 0}))
	assert.Equal(t, leaseclient.CodeInvalid, a.Code, "%s", a.raw)
	f.local().want(t, "renew", fields{"lease_id": l.LeaseID, "fencing_token": l.Token + 1}, leaseclient.CodeLost)
	f.local().want(t, "renew", fields{"lease_id": l.LeaseID}, leaseclient.CodeRenewed)
	f.local().want(t, "release", fields{"lease_id": l.LeaseID, "fencing_token": l.Token}, leaseclient.CodeReleased)
}

func TestAPIKeyCallerMustSendTokenAndInstance(t *testing.T) {
	f := newFixture(t)
	c := f.holder(t, "a", fullGrant())
	l := c.acquire(t, "x")
	for _, op := range []string{"renew", "release"} {
		for _, name := range []string{"fencing_token", "service_instance_id"} {
			if a := c.want(t, op, holderBody(l).without(name), leaseclient.CodeInvalid); !strings.HasPrefix(a.Msg, name+": ") {
				t.Errorf("%s without %s: %s", op, name, a.raw)
			}
		}
		for _, change := range []fields{{"fencing_token": l.Token + 1}, {"service_instance_id": "instance_2"}} {
			c.want(t, op, holderBody(l).and(change), leaseclient.CodeLost)
		}
	}
	for _, change := range []fields{
		{"fencing_token": l.Token + 1}, {"execution_id": "execution_2"}, {"trace_id": "trace_2"}, {"lock_key": identity("y").LockKey()},
		{"expires_at": l.ExpiresAt.Add(time.Second).String()},
	} {
		c.want(t, "adopt", envelope(l).and(change), leaseclient.CodeLost)
	}
	if rec := f.record(t, identity("x")); rec["renewed_at"] != rec["acquired_at"] {
		t.Errorf("the store holds %v", rec)
	}
}
