package api

import (
	"context"
	"errors"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/apikey"
	"github.com/starintel/fencerider/proxy/audit"
)

// Shorthands for the capabilities that the API's operations require.
const (
	capLease        = apikey.Lease
	capRead         = apikey.Read
	capForceRelease = apikey.ForceRelease
	capAudit        = apikey.AuditRead
)

// Principal is an authenticated caller of the API, along with its permissions.
type Principal struct {
	Class audit.PrincipalClass
	// Owner is recorded as the owner of the leases that this principal acquires. For a caller with
	// an API key, Owner.InstanceID is empty, because each request supplies its own.
	Owner leaseclient.Owner
	apikey.Grant
	// Tenants, if set, further restricts the principal to the tenants for which it returns true.
	Tenants func(tenant string) bool
	// leaseFilter, if set, restricts a worker to its own leases when several workers share the
	// control socket.
	leaseFilter func(id leaseclient.Identity) bool
}

// Covers reports whether the principal is allowed to access the leases of an identity.
func (p *Principal) Covers(id leaseclient.Identity) bool {
	return p.Grant.Covers(id) && p.allowsTenant(id.TenantID) && p.canUse(id)
}

// MayCoverProgram reports whether the principal might be allowed to access any key in the given
// tenant and program.
func (p *Principal) MayCoverProgram(tenant, program string) bool {
	return p.Grant.MayCoverProgram(tenant, program) && p.allowsTenant(tenant)
}

func (p *Principal) allowsTenant(tenant string) bool { return p.Tenants == nil || p.Tenants(tenant) }

// canUse reports whether the principal's leaseFilter, if it has one, allows the identity.
func (p *Principal) canUse(id leaseclient.Identity) bool {
	return p.leaseFilter == nil || p.leaseFilter(id)
}

// LocalGrant returns the permissions of callers on the control socket. They can use every operation
// except force-release and revoke, within the tenant, program and actor of id. An empty component
// in id allows any value.
func LocalGrant(id leaseclient.Identity) apikey.Grant {
	or := func(v string) string {
		if v == "" {
			return "*"
		}
		return v
	}
	return apikey.Grant{
		Capabilities: []apikey.Capability{capLease, capRead, capAudit, apikey.Events},
		Allow:        []apikey.Rule{{Tenant: or(id.TenantID), Program: or(id.ProgramID), Actor: or(id.ActorName), Target: "*"}},
	}
}

// errCredential returns the error for a bad credential. The error is the same whatever the cause,
// so it tells the caller nothing about which API keys exist.
func errCredential() error {
	return &leaseclient.Error{Code: leaseclient.CodeInvalidCredential, Op: "authenticate"}
}

// authenticate identifies the caller from the request's API key. A control socket request without
// an Authorization header is treated as the local principal.
func (s *Server) authenticate(ctx context.Context, r *http.Request, local bool) (*Principal, error) {
	headers := r.Header.Values("Authorization")
	if len(headers) == 0 && local {
		p := s.opts.Local
		if s.opts.LeaseFilter != nil {
			p.leaseFilter = s.opts.LeaseFilter(ctx)
		}
		return &p, nil
	}
	from := "local"
	if !local {
		from = r.RemoteAddr
		if host, _, err := net.SplitHostPort(from); err == nil {
			from = host
		}
	}
	text := ""
	if len(headers) == 1 {
		if scheme, rest, ok := strings.Cut(headers[0], " "); ok && strings.EqualFold(scheme, "Bearer") {
			text = strings.TrimSpace(rest)
		}
	}
	if s.opts.Keys == nil {
		if !s.authFailures.allow(from) {
			return nil, errTooManyFailures()
		}
		return nil, errCredential()
	}
	key, err := s.verify(ctx, text, from)
	switch {
	case errors.Is(err, apikey.ErrInvalid):
		if !s.authFailures.allow(from) {
			return nil, errTooManyFailures()
		}
		return nil, errCredential()
	case errors.Is(err, errVerifyTimeout):
		return nil, errTooManyFailures()
	case err != nil:
		return nil, &leaseclient.Error{
			Code: leaseclient.CodeUnavailable, Op: "authenticate", RetryAfter: time.Second,
			Detail: "The sidecar cannot verify API keys right now; " +
				"see its log for the cause", Err: err,
		}
	}
	return &Principal{
		Class: audit.ClassAPIKey,
		Owner: leaseclient.Owner{PrincipalID: key.PrincipalID, ClientID: key.ClientID, CredentialID: key.ID},
		Grant: key.Grant,
	}, nil
}

// errVerifyTimeout is returned when a throttled API key verification times out while waiting for
// its turn.
var errVerifyTimeout = errors.New("timed out waiting to verify an API key from a throttled address")

// errTooManyFailures returns the rate limit error for a client address that has sent too many
// invalid API keys.
func errTooManyFailures() error {
	return &leaseclient.Error{
		Code: leaseclient.CodeRateLimited, Op: "authenticate", RetryAfter: time.Second,
		Detail: "too many failed authentication attempts from this address; " +
			"check the API key and retry later",
	}
}

// verify verifies an API key that was sent from the address from. Verification is CPU-intensive, so
// keys from addresses with too many recent failures are verified one at a time. Such addresses are
// only throttled, not blocked: a valid key from them is still accepted.
func (s *Server) verify(ctx context.Context, text, from string) (*apikey.Key, error) {
	if s.authFailures.hasToken(from) {
		return s.opts.Keys.Verify(ctx, text)
	}
	if key, ok := s.opts.Keys.Cached(text); ok {
		return key, nil
	}
	ctx, cancel := context.WithTimeout(ctx, s.opts.Deadline)
	defer cancel()
	select {
	case s.throttledVerify <- struct{}{}:
		defer func() { <-s.throttledVerify }()
	case <-ctx.Done():
		return nil, errVerifyTimeout
	}
	return s.opts.Keys.Verify(ctx, text)
}

// maxLimiterEntries is the maximum number of principals or addresses that a limiter tracks.
const maxLimiterEntries = 10_000

// limiter maintains a separate token bucket for each name, such as a principal ID or a client
// address. It is safe for concurrent use.
type limiter struct {
	rate  rate.Limit
	burst int

	mu    sync.Mutex
	names map[string]*limiterEntry
}

type limiterEntry struct {
	*rate.Limiter
	lastUsed time.Time
}

func newLimiter(perSecond float64, burst int) *limiter {
	return &limiter{rate: rate.Limit(perSecond), burst: burst, names: make(map[string]*limiterEntry)}
}

// entry returns the token bucket for name, creating it if necessary. If the map is full, entry
// first evicts the buckets that have been idle for over a minute. If that frees no space, it evicts
// all of them.
func (l *limiter) entry(name string) *limiterEntry {
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	e := l.names[name]
	if e == nil {
		if len(l.names) >= maxLimiterEntries {
			for n, old := range l.names {
				if now.Sub(old.lastUsed) > time.Minute {
					delete(l.names, n)
				}
			}
			if len(l.names) >= maxLimiterEntries {
				clear(l.names)
			}
		}
		e = &limiterEntry{Limiter: rate.NewLimiter(l.rate, l.burst)}
		l.names[name] = e
	}
	e.lastUsed = now
	return e
}

// allow takes a token from name's bucket, and reports whether one was available.
func (l *limiter) allow(name string) bool { return l.entry(name).Allow() }

// hasToken reports whether name's bucket contains a token, without consuming it.
func (l *limiter) hasToken(name string) bool { return l.entry(name).Tokens() >= 1 }

// quota limits the number of active leases that each principal can acquire through this server.
// Pending acquisitions count toward the limit. A lease's expiry is estimated with the local clock,
// which is accurate enough for a quota; nothing else uses the estimate.
type quota struct {
	limit int

	mu sync.Mutex
	// entries maps each principal ID to that principal's leases, indexed by lease ID. A pending
	// acquisition has no lease ID yet, so it is indexed by its request ID prefixed with a space.
	entries map[string]map[string]quotaEntry
}

// quotaEntry is an active lease or a pending acquisition that counts toward a principal's quota.
type quotaEntry struct {
	requestID string
	// until is the lease's estimated expiry time, or zero for a pending acquisition.
	until time.Time
}

func newQuota(limit int) *quota {
	return &quota{limit: limit, entries: make(map[string]map[string]quotaEntry)}
}

// admit reports whether a principal may acquire another lease. The acquisition counts toward the
// quota until done is called, so concurrent requests can't exceed the limit. A retry of a granted
// request is always admitted, because it must return the original result.
func (q *quota) admit(principal, requestID string) (done func(), ok bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	now := time.Now()
	list := q.entries[principal]
	repeated := false
	for id, c := range list {
		if !c.until.IsZero() && !now.Before(c.until) {
			delete(list, id)
			continue
		}
		repeated = repeated || c.requestID == requestID
	}
	if repeated || len(list) >= q.limit {
		if len(list) == 0 {
			delete(q.entries, principal)
		}
		return func() {}, repeated
	}
	name := " " + requestID
	q.put(principal, name, quotaEntry{requestID: requestID})
	return func() {
		q.mu.Lock()
		defer q.mu.Unlock()
		q.drop(principal, name)
	}, true
}

// set records that a lease expires after the duration left, and counts it toward its owner's quota
// until then. If left is zero or negative, set removes the lease from the quota.
func (q *quota) set(l leaseclient.Lease, left time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if left <= 0 {
		q.drop(l.PrincipalID, l.LeaseID)
		return
	}
	q.put(l.PrincipalID, l.LeaseID, quotaEntry{requestID: l.RequestID, until: time.Now().Add(left)})
}

// put adds or replaces an entry in a principal's quota. q.mu must be held.
func (q *quota) put(principal, name string, c quotaEntry) {
	if q.entries[principal] == nil {
		q.entries[principal] = make(map[string]quotaEntry)
	}
	q.entries[principal][name] = c
}

// drop removes an entry from a principal's quota. q.mu must be held.
func (q *quota) drop(principal, name string) {
	delete(q.entries[principal], name)
	if len(q.entries[principal]) == 0 {
		delete(q.entries, principal)
	}
}

// auditPrincipal records p as the caller in the request's audit event.
func (e *exchange) auditPrincipal(p *Principal) {
	e.event.PrincipalClass, e.event.PrincipalID = p.Class, p.Owner.PrincipalID
	e.event.CredentialID, e.event.InstanceID = p.Owner.CredentialID, p.Owner.InstanceID
}
