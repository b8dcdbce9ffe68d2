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

// HeaderCorrelation carries a request's correlation id, in and out.
const HeaderCorrelation = "X-Correlation-Id"

// HeldLeases is the sidecar's own leases.
type HeldLeases interface {
	// Keep renews a lease from now on, within the limits of its liveness. For a lease
	// that is already kept, it only binds one more connection. A different heartbeat is
	// [leaseclient.CodeIdempotencyConflict].
	Keep(ctx context.Context, a *leaseclient.Acquired, b Liveness) error
	// Adopt watches a lease that another process acquired.
	Adopt(a *leaseclient.Adopted)
	// Find returns the keeper of a lease, or nil.
	Find(leaseID string) *leaseclient.Keeper
	// IsResuming reports whether a lease from before a crash may still be resumed.
	IsResuming(leaseID string) bool
	// Count is how many leases are held.
	Count() int
	// ClosedReason says why the sidecar takes no new leases; empty when it does.
	ClosedReason() string
}

// Liveness ties a lease to the worker that asked for it. Without it, the lease is kept
// until it is released, is taken away, or reaches its maximum lifetime.
type Liveness struct {
	// Heartbeat is how long the worker may be silent. Zero means no limit.
	Heartbeat time.Duration
	// Connection releases the lease when the connection of the request closes.
	Connection bool
}

// Options configure a [Server]. Every limit must be set; package config has the defaults.
type Options struct {
	Store  leases.Store
	Waiter *leaseclient.Waiter
	Held   HeldLeases
	Audit  *audit.Log
	Logger *zap.Logger

	// Local is the principal of the control socket. Identity holds the
	// components that it may leave out.
	Local Principal
	// LeaseFilter, when set, says which leases the worker of a request on the control socket
	// may use; nil for all.
	LeaseFilter func(ctx context.Context) func(id leaseclient.Identity) bool
	Identity    leaseclient.Identity
	// Policy, if set, returns the policy in force. It supplies the components that
	// Identity lacks.
	Policy func() *policy.Policy
	// Classes is the closed list of operation classes.
	Classes []string
	// Keys verifies API keys; nil refuses every one.
	Keys *apikey.Verifier
	// InstanceID names this run of the service for administrative operations.
	InstanceID string

	// Deadline and DeadlineCeiling are the server's.
	Deadline, DeadlineCeiling time.Duration
	// BodyTimeout is how long a request's body may take to arrive; zero means 10 s.
	BodyTimeout time.Duration
	// Rate and Burst limit the requests of each holder of a key.
	Rate  float64
	Burst int
	// Concurrency bounds the concurrent requests.
	Concurrency int
	// MaxLeases bounds the active leases that one principal acquires through this server.
	MaxLeases int
	// CursorKey encrypts cursors. With a random key, cursors are valid only until the
	// process exits.
	CursorKey []byte
	// Events, if set, opens a stream of the event socket's lines about the leases that
	// may accepts. The channel is closed when the stream ends, and is nil if there is no
	// stream. leave ends it.
	Events func(may func(id leaseclient.Identity) bool) (lines <-chan []byte, leave func())
	// OnOperation, when set, counts every request by its operation and code.
	OnOperation func(operation string, code leaseclient.Code)
}

// Server serves the API. It is safe for concurrent use.
type Server struct {
	opts         Options
	slots        chan struct{}
	limits       *limiter
	authFailures *limiter
	// throttledVerify is taken by the verification of a key from an address with too many wrong ones.
	throttledVerify chan struct{}
	quota           *quota
	streams         atomic.Int64
	cursors         cipher.AEAD
}

// New completes the options.
func New(o Options) (*Server, error) {
	if o.Store == nil || o.Waiter == nil || o.Held == nil || o.Audit == nil || o.Logger == nil {
		return nil, errors.New("api: a collaborator is missing")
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

// operation is one row of the API.
type operation struct {
	path string
	// name labels metrics, and event is the audit event type.
	name       string
	event      audit.Type
	capability apikey.Capability
	run        func(s *Server, ctx context.Context, e *exchange) (*Success, error)
}

// operations is the whole API but its document.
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

// exchange is the state of one request.
type exchange struct {
	op          operation
	correlation string
	local       bool
	// closesConn is set if the connection closes after this response.
	closesConn bool
	principal  *Principal
	body       []byte
	started    time.Time
	event      audit.Event
	// recorded is set once the audit event is written, so that each request has exactly
	// one.
	recorded bool
}

//go:embed openapi.json
var openAPISpec []byte

// Local is the API on the control socket.
func (s *Server) Local() http.Handler { return s.handler(true) }

// Remote is the API over TCP, where every request shows an API key.
func (s *Server) Remote() http.Handler { return s.handler(false) }

// handler routes requests.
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

// correlationID is the caller's id where it is usable, else a new one.
func correlationID(r *http.Request) string {
	if id := r.Header.Get(HeaderCorrelation); id != "" && leaseclient.ValidateIdentifier("correlation_id", id) == nil {
		return id
	}
	return leaseclient.NewID("corr")
}

// serve admits a request, reads it and runs its operation.
func (s *Server) serve(w http.ResponseWriter, r *http.Request, e *exchange) (*Success, error) {
	select {
	case s.slots <- struct{}{}:
		defer func() { <-s.slots }()
	default:
		return nil, &leaseclient.Error{Code: leaseclient.CodeRateLimited, Op: e.op.name, RetryAfter: defaultRetryAfter, Detail: "too many requests are in progress"}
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
	// The body is read before anything is refused, so that the audit event can name the target.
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
			detail = "This needs an API key, on the control socket too"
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

// isJSON reports whether a request's content type allows JSON. It accepts the form type
// too, because curl sends that by default.
func isJSON(h http.Header) bool {
	text := h.Get("Content-Type")
	if text == "" {
		return true
	}
	t, _, err := mime.ParseMediaType(text)
	return err == nil && (t == "application/json" || t == "application/x-www-form-urlencoded")
}

// readBody reads a request's body within its bounds of length and time.
func (s *Server) readBody(w http.ResponseWriter, r *http.Request) ([]byte, error) {
	rc := http.NewResponseController(w)
	// Only the writers of tests lack deadlines.
	_ = rc.SetReadDeadline(time.Now().Add(s.opts.BodyTimeout))
	b, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxRequestBytes))
	if err == nil {
		_ = rc.SetReadDeadline(time.Time{})
		return b, nil
	}
	// Keep the deadline: before it responds, the server reads the rest of the body, and
	// would otherwise wait for it.
	if _, ok := errors.AsType[*http.MaxBytesError](err); ok {
		return nil, &leaseclient.Error{Code: leaseclient.CodeTooLarge, Op: "read body", Detail: fmt.Sprintf("request is longer than %d bytes", maxRequestBytes)}
	}
	w.Header().Set("Connection", "close")
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return nil, &leaseclient.InvalidError{Field: "body", Reason: fmt.Sprintf("did not come within %v", s.opts.BodyTimeout)}
	}
	return nil, &leaseclient.InvalidError{Field: "body", Reason: "was cut off"}
}
