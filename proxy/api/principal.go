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

// Short names for the capabilities that operations need.
const (
	capLease        = apikey.Lease
	capRead         = apikey.Read
	capForceRelease = apikey.ForceRelease
	capAudit        = apikey.AuditRead
)

// Principal is the caller of a request.
type Principal struct {
	Class audit.PrincipalClass
	// Owner is recorded in this principal's leases. For the holder of an API key,
	// InstanceID is empty and comes from each request.
	Owner leaseclient.Owner
	apikey.Grant
	// Tenants, when set, narrows the grant to some tenants.
	Tenants func(tenant string) bool
	// leaseFilter, if set, limits a worker on a shared control socket to its own
	// leases.
	leaseFilter func(id leaseclient.Identity) bool
}

// Covers reports whether an identity is in the principal's scope.
func (p *Principal) Covers(id leaseclient.Identity) bool {
	return p.Grant.Covers(id) && p.allowsTenant(id.TenantID) && p.canUse(id)
}

// MayCoverProgram reports whether any target of a program can be in the principal's scope.
func (p *Principal) MayCoverProgram(tenant, program string) bool {
	return p.Grant.MayCoverProgram(tenant, program) && p.allowsTenant(tenant)
}

func (p *Principal) allowsTenant(tenant string) bool { return p.Tenants == nil || p.Tenants(tenant) }

// canUse reports whether an identity is one that this worker may use.
func (p *Principal) canUse(id leaseclient.Identity) bool {
	return p.leaseFilter == nil || p.leaseFilter(id)
}

// LocalGrant returns the grant of the control socket: everything except taking
// leases away, within the tenant, program and actor of the identity. A component
// that is not configured is not restricted.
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

// errCredential is the same error for every bad credential.
func errCredential() error {
	return &leaseclient.Error{Code: leaseclient.CodeInvalidCredential, Op: "authenticate"}
}

// authenticate identifies the caller. On the control socket that is the local
// principal, unless the request has an API key.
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
			Code: leaseclient.CodeUnavailable, Op: "authenticate", RetryAfter: time.Second, Detail: "Credentials cannot be verified now", Err: err,
		}
	}
	return &Principal{
		Class: audit.ClassAPIKey,
		Owner: leaseclient.Owner{PrincipalID: key.PrincipalID, ClientID: key.ClientID, CredentialID: key.ID},
		Grant: key.Grant,
	}, nil
}

// errVerifyTimeout says that a key was not verified in time.
var errVerifyTimeout = errors.New("too many keys of this address wait to be verified")

// errTooManyFailures is the error for a wrong key from an address that has sent too many
// wrong keys.
func errTooManyFailures() error {
	return &leaseclient.Error{
		Code: leaseclient.CodeRateLimited, Op: "authenticate", RetryAfter: time.Second, Detail: "too many failed credentials from this address",
	}
}

// verify finds the API key with this text. A valid key is always accepted. Keys
// from an address that has sent too many wrong ones are verified one at a time, so
// that they cannot use up the CPU.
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

// maxLimiterEntries bounds the names that a limiter remembers.
const maxLimiterEntries = 10_000

// limiter is a rate limiter for each name. It is safe for concurrent use.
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

// entry returns the limiter of a name. When there are too many names, those that
// were not used for a minute go; if that is not enough, all do.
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

// allow consumes one token of a name's limiter, and reports whether there was one.
func (l *limiter) allow(name string) bool { return l.entry(name).Allow() }

// hasToken reports whether a name's limiter has a token.
func (l *limiter) hasToken(name string) bool { return l.entry(name).Tokens() >= 1 }

// quota counts the active leases that a principal has acquired here, and the
// acquisitions under way. The end of a lease is counted by this machine's clock
// from the grant; that is exact enough for a limit, and nothing else relies on it.
type quota struct {
	limit int

	mu sync.Mutex
	// entries has each principal's leases by lease id. An acquisition in flight
	// has a space and its request id as the key.
	entries map[string]map[string]quotaEntry
}

// quotaEntry is one lease or one acquisition.
type quotaEntry struct {
	requestID string
	// until is zero for an acquisition under way.
	until time.Time
}

func newQuota(limit int) *quota {
	return &quota{limit: limit, entries: make(map[string]map[string]quotaEntry)}
}

// admit reports whether a principal may acquire one more lease. It counts the
// acquisition until the returned function is called, so that concurrent requests
// cannot exceed the limit. A repetition of a granted request is always admitted,
// because it must get its first result.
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

// set counts a lease for the time left, or removes it if that is zero or less.
func (q *quota) set(l leaseclient.Lease, left time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if left <= 0 {
		q.drop(l.PrincipalID, l.LeaseID)
		return
	}
	q.put(l.PrincipalID, l.LeaseID, quotaEntry{requestID: l.RequestID, until: time.Now().Add(left)})
}

// put adds an entry. The caller holds q.mu.
func (q *quota) put(principal, name string, c quotaEntry) {
	if q.entries[principal] == nil {
		q.entries[principal] = make(map[string]quotaEntry)
	}
	q.entries[principal][name] = c
}

// drop removes an entry. The caller holds q.mu.
func (q *quota) drop(principal, name string) {
	delete(q.entries[principal], name)
	if len(q.entries[principal]) == 0 {
		delete(q.entries, principal)
	}
}

// auditPrincipal names a principal in the audit event of the request.
func (e *exchange) auditPrincipal(p *Principal) {
	e.event.PrincipalClass, e.event.PrincipalID = p.Class, p.Owner.PrincipalID
	e.event.CredentialID, e.event.InstanceID = p.Owner.CredentialID, p.Owner.InstanceID
}
