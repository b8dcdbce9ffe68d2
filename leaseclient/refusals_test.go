package leaseclient

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestRequestsRefuseInvalidFields(t *testing.T) {
	at := time.Now().Add(time.Minute)
	call := Call{RequestID: "request_1", Deadline: at}
	id := Identity{TenantID: "t", ProgramID: "p", TargetNamespace: "n", TargetID: "x", ActorName: "a", WorkflowName: "default", OperationClass: "default"}
	raw := id
	raw.TargetID = " X "
	renew := RenewRequest{Call: call, Identity: id, LeaseID: "lease_1", PrincipalID: "prn", InstanceID: "i", Token: 1}
	take := InvalidateRequest{Call: call, Identity: id, To: StateRevoked, LeaseID: "lease_1", Token: 1, Reason: "r", CorrelationID: "c", DecisionID: "d",
		Admin: Owner{PrincipalID: "a", ClientID: "b", CredentialID: "c", InstanceID: "d"}}
	adopt := AdoptRequest{LockKey: id.LockKey(), LeaseID: "lease_1", Token: 1, ExpiresAt: 1, ExecutionID: "e", TraceID: "t", Deadline: at}
	for _, r := range []interface{ Validate() error }{renew, take, adopt, InspectRequest{LeaseID: "lease_1", Deadline: at}, HistoryRequest{Identity: id, Limit: 1, Deadline: at}} {
		assert.NoError(t, r.Validate(), "%T", r)
	}
	for name, tc := range map[string]struct {
		r     interface{ Validate() error }
		field string
	}{
		"renew without a deadline":             {RenewRequest{Call: Call{RequestID: "r"}, Identity: id, LeaseID: "l", PrincipalID: "p", InstanceID: "i", Token: 1}, "deadline"},
		"renew of an identity that is raw":     {func() RenewRequest { r := renew; r.Identity = raw; return r }(), "lock_identity"},
		"renew of nothing":                     {func() RenewRequest { r := renew; r.Identity = Identity{}; return r }(), "tenant_id"},
		"renew without an owner":               {func() RenewRequest { r := renew; r.PrincipalID = ""; return r }(), "owner_principal_id"},
		"renew with a request id of spaces":    {func() RenewRequest { r := renew; r.RequestID = " "; return r }(), "request_id"},
		"inspect without a deadline":           {InspectRequest{LeaseID: "lease_1"}, "deadline"},
		"inspect of both":                      {InspectRequest{LeaseID: "lease_1", Identity: id, Deadline: at}, "lease_id"},
		"adopt without a deadline":             {func() AdoptRequest { r := adopt; r.Deadline = time.Time{}; return r }(), "deadline"},
		"adopt of what is no lock key":         {func() AdoptRequest { r := adopt; r.LockKey = "x"; return r }(), "lock_key"},
		"adopt without a trace":                {func() AdoptRequest { r := adopt; r.TraceID = ""; return r }(), "trace_id"},
		"adopt of a lease that never ends":     {func() AdoptRequest { r := adopt; r.ExpiresAt = MaxToken + 1; return r }(), "expires_at"},
		"history without a deadline":           {HistoryRequest{Identity: id, Limit: 1}, "deadline"},
		"history of a million":                 {HistoryRequest{Identity: id, Limit: 1_000_000, Deadline: at}, "limit"},
		"invalidation into a state of its own": {func() InvalidateRequest { r := take; r.To = StateActive; return r }(), "to"},
		"invalidation without a call":          {func() InvalidateRequest { r := take; r.Call = Call{}; return r }(), "request_id"},
		"invalidation of no lease":             {func() InvalidateRequest { r := take; r.LeaseID = ""; return r }(), "lease_id"},
		"a reason that is not UTF-8":           {func() InvalidateRequest { r := take; r.Reason = "\xff"; return r }(), "reason"},
		"a reason that is blank":               {func() InvalidateRequest { r := take; r.Reason = "  "; return r }(), "reason"},
	} {
		err := tc.r.Validate()
		e, ok := errors.AsType[*InvalidError](err)
		if !ok || !strings.Contains(e.Field, tc.field) {
			t.Errorf("%s: %v, want something about %s", name, err, tc.field)
		}
		if CodeOf(AsError(err)) != CodeInvalid {
			t.Errorf("%s: code %s", name, CodeOf(AsError(err)))
		}
	}
	if AsError(nil) != nil {
		t.Error("no error became one")
	}
}

func TestNonCanonicalIdentitiesAreRefused(t *testing.T) {
	for text, want := range map[string]string{
		`nonsense`:  "parse canonical identity",
		`["t","p"]`: "2 components instead of 7",
		`["t","p","n","","a","default","default"]`:   "target_id",
		`["T","p","n","x","a","default","default"]`:  "not in canonical form",
		`["t", "p","n","x","a","default","default"]`: "not in canonical form",
	} {
		_, err := ParseCanonical(text)
		assert.ErrorContains(t, err, want, text)
	}
	long := Identity{TenantID: strings.Repeat("a", maxRawComponent+1), ProgramID: "p", TargetNamespace: "n", TargetID: "x", ActorName: "a"}
	broken := Identity{TenantID: "\xff", ProgramID: "p", TargetNamespace: "n", TargetID: "x", ActorName: "a"}
	for _, id := range []Identity{long, broken} {
		if _, err := id.Normalize(); err == nil {
			t.Errorf("%.20q is an identity", id.TenantID)
		}
	}
}

func TestContradictingTimes(t *testing.T) {
	good := DefaultTimePolicy()
	for field, change := range map[string]func(p *TimePolicy){
		"minimum_ttl":              func(p *TimePolicy) { p.MinTTL = -1 },
		"default_ttl":              func(p *TimePolicy) { p.DefaultTTL = 0 },
		"maximum_ttl":              func(p *TimePolicy) { p.MaxTTL = p.DefaultTTL - 1 },
		"maximum_lifetime":         func(p *TimePolicy) { p.DefaultMaxLifetime = 0 },
		"maximum_lifetime_ceiling": func(p *TimePolicy) { p.MaxLifetimeCeiling = p.DefaultMaxLifetime - 1 },
		"retry_window":             func(p *TimePolicy) { p.RetryWindow = 0 },
	} {
		p := good
		change(&p)
		if e, ok := errors.AsType[*InvalidError](p.Validate()); !ok || e.Field != field {
			t.Errorf("the error does not name %s: %v", field, p.Validate())
		}
	}
	assert.NoError(t, good.Validate())
}

func TestCommitLogErrorsRevealNoOwner(t *testing.T) {
	for want, err := range map[string]error{
		"earlier writes under this lock must finish before new writes are accepted":               &UnsettledError{Count: 1},
		"another attempt to make the same write is still in flight":                               &InFlightError{},
		"the commit log of this lock is full because too many writes are unfinished":              &LogFullError{},
		"the registry has invalidated all fencing tokens up to 5, including this lease's token 4": &RegistryError{Known: Registered{RevokedThrough: 5}, Token: 4, LeaseID: "lease_secret"},
		"the registry shows that fencing token 7 was already used by another lease":               &RegistryError{Known: Registered{Token: 7, LeaseID: "lease_other"}, Token: 7, LeaseID: "lease_secret"},
		"the registry has recorded fencing token 9, which is newer than this lease's token 7":     &RegistryError{Known: Registered{Token: 9, LeaseID: "lease_other"}, Token: 7, LeaseID: "lease_secret"},
	} {
		if got := err.Error(); got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}

func TestWaiterEnforcesItsLimits(t *testing.T) {
	w := NewWaiter(nil, nil, time.Second, 1)
	for _, wait := range []time.Duration{-1, 2 * time.Second} {
		_, err := w.Acquire(context.Background(), AcquireRequest{}, wait)
		assert.Equal(t, CodeInvalid, CodeOf(AsError(err)), "%v: %v", wait, err)
	}
	_, err := w.Acquire(context.Background(), AcquireRequest{}, time.Millisecond)
	assert.Equal(t, CodeInvalid, CodeOf(AsError(err)), "%v", err)
}
