package api

import (
	"context"
	"crypto/cipher"
	"crypto/rand"
	_ "embed"
	"errors"
	"fmt"
	"io"
	"mime"
	"net/http"
	"os"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence/leases"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/apikey"
	"github.com/starintel/fencerider/proxy/audit"
)

// HeaderCorrelation is the HTTP header that carries the correlation ID in requests and responses.
const HeaderCorrelation = "X-Correlation-Id"

// HeldLeases gives the API access to the leases that the sidecar holds for its worker.
type HeldLeases interface {
	// Keep starts renewing a lease in the background, for as long as the worker meets the liveness
	// conditions in b. If the lease is already being renewed, Keep only binds it to the additional
	// connection. In that case b must have the same heartbeat as before, or Keep fails with
	// [leaseclient.CodeIdempotencyConflict].
	Keep(ctx context.Context, a *leaseclient.Acquired, b Liveness) error
	// Adopt starts monitoring a lease that another process acquired.
	Adopt(a *leaseclient.Adopted)
	// Find returns the keeper of a held lease, or nil if the sidecar doesn't hold the lease.
	Find(leaseID string) *leaseclient.Keeper
	// IsResuming reports whether the sidecar is still trying to resume a lease that it held before
	// a crash.
	IsResuming(leaseID string) bool
	// Count returns the number of leases that the sidecar holds.
	Count() int
	// ClosedReason returns the reason why the sidecar isn't accepting new leases, or "" if it is
	// accepting them.
	ClosedReason() string
}

// Liveness specifies how the sidecar detects that a lease's worker has died or hung. With the zero
// value, the sidecar renews the lease until it is released, force-released or revoked, or reaches
// its maximum lifetime.
type Liveness struct {
	// Heartbeat is how long the worker can go without sending a heartbeat before the lease is
	// released. Zero means that no heartbeats are required.
	Heartbeat time.Duration
	// Connection, if true, releases the lease when the connection that requested it closes.
	Connection bool
}

// Options configures a [Server]. All limits must be set; their defaults are in package config.
type Options struct {
	Store  leases.Store
	Waiter *leaseclient.Waiter
	Held   HeldLeases
	Audit  *audit.Log
	Logger *zap.Logger

	// Local is the principal for control socket requests that have no API key. Identity supplies
	// the identity components that those requests omit.
	Local Principal
	// LeaseFilter, if set, returns a predicate for the identities that the worker behind a control
	// socket request may use. A nil predicate allows all identities.
	LeaseFilter func(ctx context.Context) func(id leaseclient.Identity) bool
	Identity    leaseclient.Identity
	// Policy, if set, returns the current policy. The policy supplies any default identity
	// components that are missing from Identity.
	Policy func() *policy.Policy
	// Classes lists the operation classes that requests may use. If it is empty, any class is
	// allowed.
	Classes []string
	// Keys verifies API keys. If it is nil, all API keys are refused.
	Keys *apikey.Verifier
	// InstanceID is the service instance ID that is recorded for force-release and revoke
	// operations.
	InstanceID string

	// Deadline is the timeout for requests that don't set deadline_at. DeadlineCeiling is the
	// maximum timeout for any request.
	Deadline, DeadlineCeiling time.Duration
	// BodyTimeout is the timeout for reading a request body. It defaults to 10 seconds.
	BodyTimeout time.Duration
	// Rate (in requests per second) and Burst set the rate limit for each principal that uses an
	// API key.
	Rate  float64
	Burst int
	// Concurrency is the maximum number of requests that are handled at once.
	Concurrency int
	// MaxLeases is the maximum number of active leases that one principal can acquire through this
	// server.
	MaxLeases int
	// CursorKey is the secret that encrypts pagination cursors. If it is empty, a random secret is
	// used, and cursors become invalid when the process exits.
	CursorKey []byte
	// Events, if set, subscribes to the sidecar's lease events. The subscriber receives only the
	// events of identities that the predicate may accepts. Each value on lines is one line in the
	// format of the event socket. The channel is closed when the stream ends, and is nil if no
	// stream could be opened. Calling leave unsubscribes.
	Events func(may func(id leaseclient.Identity) bool) (lines <-chan []byte, leave func())
	// OnOperation, if set, is called with the operation name and result code of each request, for
	// metrics.
	OnOperation func(operation string, code leaseclient.Code)
}

// Server serves the lease API. It is safe for concurrent use.
type Server struct {
	opts         Options
	slots        chan struct{}
	limits       *limiter
	authFailures *limiter
	// throttledVerify is a semaphore that allows only one API key verification at a time for
	// addresses with too many authentication failures.
	throttledVerify chan struct{}
	quota           *quota
	streams         atomic.Int64
	cursors         cipher.AEAD
}

// New returns a server for the lease API, applying defaults to any optional fields of o.
func New(o Options) (*Server, error) {
	if o.Store == nil || o.Waiter == nil || o.Held == nil || o.Audit == nil || o.Logger == nil {
		return nil, errors.New("api: the options Store, Waiter, Held, Audit and Logger are required")
	}
	if o.BodyTimeout <= 0 {
		o.BodyTimeout = 10 * time.Second
	}
	if o.InstanceID == "" {
		o.InstanceID = leaseclient.NewID("instance")
	}
	if len(o.CursorKey) == 0 {
		o.CursorKey = make([]byte, 32)
		_, _ = rand.Read(o.CursorKey)
	}
	if o.OnOperation == nil {
		o.OnOperation = func(string, leaseclient.Code) {}
	}
	cursors, err := newCursorCipher(o.CursorKey)
	if err != nil {
		return nil, err
	}
	return &Server{
		opts: o, slots: make(chan struct{}, o.Concurrency), limits: newLimiter(o.Rate, o.Burst),
		authFailures: newLimiter(1, 20), throttledVerify: make(chan struct{}, 1), quota: newQuota(o.MaxLeases), cursors: cursors,
	}, nil
}

// operation describes one endpoint of the lease API.
type operation struct {
	path string
	// name is the operation's label in metrics, and event is the type of its audit events.
	name       string
	event      audit.Type
	capability apikey.Capability
	run        func(s *Server, ctx context.Context, e *exchange) (*Success, error)
}

// operations lists the API's endpoints, except for the event stream and the OpenAPI document.
var operations = []operation{
	{"/v1/leases/acquire", "acquire", audit.TypeAcquire, capLease, (*Server).acquire},
	{"/v1/leases/renew", "renew", audit.TypeRenew, capLease, (*Server).renew},
	{"/v1/leases/release", "release", audit.TypeRelease, capLease, (*Server).release},
	{"/v1/leases/adopt", "adopt", audit.TypeAdopt, capLease, (*Server).adopt},
	{"/v1/leases/adopt-starintel", "adopt_starintel", audit.TypeAdopt, capLease, (*Server).adoptStarIntel},
	{"/v1/leases/inspect", "inspect", audit.TypeInspect, capRead, (*Server).inspect},
	{"/v1/leases/list", "list", audit.TypeList, capRead, (*Server).list},
	{"/v1/leases/history", "history", audit.TypeHistory, capAudit, (*Server).history},
	{"/v1/leases/force-release", "force_release", audit.TypeForceRelease, capForceRelease, (*Server).forceRelease},
	{"/v1/leases/revoke", "revoke", audit.TypeRevoke, capForceRelease, (*Server).revoke},
}

// exchange holds the state of one API request while it is being handled.
type exchange struct {
	op          operation
	correlation string
	local       bool
	// closesConn is set if the HTTP connection will be closed after the response is sent.
	closesConn bool
	principal  *Principal
	body       []byte
	started    time.Time
	event      audit.Event
	// recorded is set once the request's audit event has been recorded, to prevent a duplicate
	// event.
	recorded bool
}

//go:embed openapi.json
var openAPISpec []byte

// Local returns the HTTP handler for the control socket, where an API key is optional.
func (s *Server) Local() http.Handler { return s.handler(true) }

// Remote returns the HTTP handler for the TCP listener, where every operation requires an API key.
func (s *Server) Remote() http.Handler { return s.handler(false) }

// handler returns the HTTP handler that routes requests to operations. local is true for the
// control socket.
func (s *Server) handler(local bool) http.Handler {
	byPath := make(map[string]operation)
	for _, op := range operations {
		byPath[op.path] = op
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		e := &exchange{correlation: correlationID(r), local: local, closesConn: r.Close, started: time.Now()}
		e.event = audit.Event{EventType: audit.TypeRequest, CorrelationID: e.correlation, PrincipalClass: audit.ClassAnonymous}
		w.Header().Set(HeaderCorrelation, e.correlation)
		if r.URL.Path == "/openapi.json" && (r.Method == http.MethodGet || r.Method == http.MethodHead) {
			w.Header().Set("Content-Type", "application/json")
			_, _ = w.Write(openAPISpec)
			return
		}
		if r.URL.Path == eventsPath && s.opts.Events != nil {
			if err := s.events(w, r, e); err != nil {
				s.refuse(w, e, err)
			}
			return
		}
		op, ok := byPath[r.URL.Path]
		if !ok {
			s.refuse(w, e, &leaseclient.Error{Code: leaseclient.CodeRouteNotFound, Op: "route"})
			return
		}
		e.op, e.event.EventType = op, op.event
		out, err := s.serve(w, r, e)
		if err == nil {
			err = s.recordSuccess(r.Context(), e, out)
		}
		if err != nil {
			s.refuse(w, e, err)
			return
		}
		out.Status, out.Correlation, out.RequestID = "success", e.correlation, e.event.RequestID
		s.opts.OnOperation(op.name, out.Code)
		Respond(w, out.Code.Info().HTTP, out)
	})
}

// correlationID returns the correlation ID from the request's header, or generates a new ID if the
// header is missing or invalid.
func correlationID(r *http.Request) string {
	if id := r.Header.Get(HeaderCorrelation); id != "" && leaseclient.ValidateIdentifier("correlation_id", id) == nil {
		return id
	}
	return leaseclient.NewID("corr")
}

// serve authenticates and authorizes a request, applies the rate and concurrency limits, and runs
// the requested operation.
func (s *Server) serve(w http.ResponseWriter, r *http.Request, e *exchange) (*Success, error) {
	select {
	case s.slots <- struct{}{}:
		defer func() { <-s.slots }()
	default:
		return nil, &leaseclient.Error{Code: leaseclient.CodeRateLimited, Op: e.op.name, RetryAfter: defaultRetryAfter,
			Detail: "too many requests are in progress"}
	}
	if r.Method != http.MethodPost {
		w.Header().Set("Allow", http.MethodPost)
		return nil, &leaseclient.Error{Code: leaseclient.CodeMethodNotAllowed, Op: e.op.name}
	}
	p, err := s.authenticate(r.Context(), r, e.local)
	if err != nil {
		e.event.BackendHealth = audit.BackendNotAsked
		return nil, err
	}
	e.principal = p
	e.auditPrincipal(p)
	// Read the body before the rate limit and permission checks, so that the audit event of a
	// refused request can include the key that it was for.
	body, bodyErr := s.readBody(w, r)
	e.body = body
	if p.Class == audit.ClassAPIKey && !s.limits.allow(p.Owner.PrincipalID) {
		return nil, &leaseclient.Error{Code: leaseclient.CodeRateLimited, Op: e.op.name, RetryAfter: defaultRetryAfter}
	}
	if !p.HasCapability(e.op.capability) {
		if e.op.event.Privileged() {
			s.addKeyToAuditEvent(r.Context(), e)
		}
		detail := ""
		if p.Class == audit.ClassLocal {
			detail = "This operation requires an API key, even on the control socket"
		}
		return nil, &leaseclient.Error{Code: leaseclient.CodeAccessDenied, Op: e.op.name, Detail: detail}
	}
	if !isJSON(r.Header) {
		return nil, &leaseclient.Error{Code: leaseclient.CodeUnsupportedMedia, Op: e.op.name}
	}
	if bodyErr != nil {
		return nil, bodyErr
	}
	return e.op.run(s, r.Context(), e)
}

// isJSON reports whether a request's Content-Type is acceptable for a JSON body. It also accepts a
// missing type, and application/x-www-form-urlencoded because curl sends that by default.
func isJSON(h http.Header) bool {
	text := h.Get("Content-Type")
	if text == "" {
		return true
	}
	t, _, err := mime.ParseMediaType(text)
	return err == nil && (t == "application/json" || t == "application/x-www-form-urlencoded")
}

// readBody reads a request body, enforcing the size limit and the read timeout.
func (s *Server) readBody(w http.ResponseWriter, r *http.Request) ([]byte, error) {
	rc := http.NewResponseController(w)
	// Ignore the error: only the response writers used in tests don't support deadlines.
	_ = rc.SetReadDeadline(time.Now().Add(s.opts.BodyTimeout))
	b, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxRequestBytes))
	if err == nil {
		_ = rc.SetReadDeadline(time.Time{})
		return b, nil
	}
	// Leave the read deadline in place. net/http drains the rest of the body before it responds,
	// and without a deadline a slow client could block it indefinitely.
	if _, ok := errors.AsType[*http.MaxBytesError](err); ok {
		return nil, &leaseclient.Error{Code: leaseclient.CodeTooLarge, Op: "read body", Detail: fmt.Sprintf("request body is larger than "+
			"the limit of %d bytes", maxRequestBytes)}
	}
	w.Header().Set("Connection", "close")
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return nil, &leaseclient.InvalidError{Field: "body", Reason: fmt.Sprintf("was not received within %v", s.opts.BodyTimeout)}
	}
	return nil, &leaseclient.InvalidError{Field: "body", Reason: "was truncated before it was fully received"}
}
