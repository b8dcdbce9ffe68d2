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

// Parts opens the clients and stores of the settings on first use. Opening connects to no server. Close it when done.
type Parts struct {
	*config.Config
	// Log is for the parts that are opened after it is set. At first it discards everything.
	Log *zap.Logger
	// UnderDev is set under `fencerider dev`, and for a command that has found one of its runs. dev takes the addresses
	// from the worker's variables.
	UnderDev bool

	// Each of these functions opens its part at the first call, and returns the same result afterwards.
	Audit     func() (*audit.Log, error)
	Store     func() (*Store, error)
	Upstreams func() (*Upstreams, error)

	// auditLog shows audit events. Only a sidecar has them in its log.
	auditLog   *zap.Logger
	auditQueue audit.LogQueue
	metrics    *proxy.Metrics
	// certs watches the certificates in use.
	certs *certs.Watch
	// couchLogins is shared by all clients of CouchDB, which counts their wrong passwords together.
	couchLogins client.LoginThrottle
	// watchStore adds a sidecar's callbacks to the options of the lease store.
	watchStore func(o *valkeystore.Options)
	closers    []func()

	// A running sidecar can reload policy and files. Every write and every handshake uses the current content, so a reload
	// does not disturb open connections.
	policy    atomic.Pointer[policy.Policy]
	files     []reloadable
	reloading sync.Mutex
	// replacedDigests has the digests of earlier policies. editChecks joins the readings of the policy file for the status.
	replacedDigests atomic.Pointer[[]string]
	editChecks      singleflight.Group
}

// New returns parts of which none is open.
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

// onClose adds a function to those that Close calls.
func (p *Parts) onClose(f func()) { p.closers = append(p.closers, f) }

// Close closes the parts, the latest first.
func (p *Parts) Close() {
	for _, f := range slices.Backward(p.closers) {
		f()
	}
}

// background runs f until ctx ends or the parts are closed. Close waits for f.
func (p *Parts) background(ctx context.Context, f func(ctx context.Context)) {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() { f(ctx) })
	p.onClose(running.Wait)
	p.onClose(cancel)
}
