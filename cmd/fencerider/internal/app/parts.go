package app

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"

	"go.uber.org/zap"
	"golang.org/x/sync/singleflight"

	"github.com/starintel/fencerider/cmd/fencerider/internal/dev"
	"github.com/starintel/fencerider/config"
	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
	"github.com/starintel/fencerider/proxy"
	"github.com/starintel/fencerider/proxy/audit"
	"github.com/starintel/fencerider/proxy/certs"
)

// Parts opens the configured clients and stores lazily, on first use. Opening them doesn't connect
// to any server. Call Close when done.
type Parts struct {
	*config.Config
	// Log is the logger given to components when they are opened, so set it before opening any. The
	// default discards all output.
	Log *zap.Logger
	// UnderDev is true in `fencerider dev`, and in a command that is using a running dev session.
	// In that case, the server URLs come from the worker's environment variables.
	UnderDev bool

	// Audit, Store and Upstreams each open their component on the first call, and return the same
	// result on later calls.
	Audit     func() (*audit.Log, error)
	Store     func() (*Store, error)
	Upstreams func() (*Upstreams, error)

	// auditLog is the logger that audit events are written to. It discards them, except in a
	// sidecar or after [Parts.LogAuditIfNoSink].
	auditLog   *zap.Logger
	auditQueue audit.LogQueue
	metrics    *proxy.Metrics
	// certs tracks the expiry dates of the certificates in use.
	certs *certs.Watch
	// couchLogins throttles failed logins. All CouchDB clients share it, because CouchDB counts
	// their wrong passwords together.
	couchLogins client.LoginThrottle
	// watchStore adds the sidecar's event callbacks to the lease store's options before the store
	// is opened.
	watchStore func(o *valkeystore.Options)
	closers    []func()

	// A running sidecar can reload its policy and certificate files. Each write and each TLS
	// handshake uses the version that is current at the time, so a reload doesn't disturb open
	// connections.
	policy    atomic.Pointer[policy.Policy]
	files     []reloadable
	reloading sync.Mutex
	// replacedDigests holds the digests of policies that reloads have replaced. editChecks lets
	// concurrent status requests share one read of the policy file.
	replacedDigests atomic.Pointer[[]string]
	editChecks      singleflight.Group
}

// New returns a Parts for the settings c. No component is opened yet.
func New(c *config.Config) *Parts {
	p := &Parts{
		Config: c, Log: zap.NewNop(), metrics: proxy.NewMetrics(Version()), certs: certs.NewWatch(certs.Options{WarnBefore: c.CertificateWarn}),
		UnderDev: dev.IsRun(c.SocketDir), auditLog: zap.NewNop(), watchStore: func(*valkeystore.Options) {},
	}
	p.Audit = sync.OnceValues(p.newAudit)
	p.Store = sync.OnceValues(p.newStore)
	p.Upstreams = sync.OnceValues(p.newUpstreams)
	return p
}

// onClose registers f to be called by [Parts.Close].
func (p *Parts) onClose(f func()) { p.closers = append(p.closers, f) }

// Close closes all opened components, in the reverse order of opening.
func (p *Parts) Close() {
	for _, f := range slices.Backward(p.closers) {
		f()
	}
}

// background runs f in a goroutine. f's context is cancelled when ctx is done or [Parts.Close] is
// called, and Close waits for f to return.
func (p *Parts) background(ctx context.Context, f func(ctx context.Context)) {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() { f(ctx) })
	p.onClose(running.Wait)
	p.onClose(cancel)
}
