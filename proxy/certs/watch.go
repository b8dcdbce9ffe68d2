// Package certs monitors the TLS certificates of the sidecar and of the servers that it connects
// to. It reports when they expire, and explains why a certificate was refused.
//
// The package only reports; crypto/tls decides whether a certificate is accepted. The sidecar
// continues to use an expired certificate, because its peers may still accept it.
package certs

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
)

// Holder identifies the listener, client or server that presents a certificate. It is used as a
// metric label, so the set of values is fixed.
type Holder string

// The certificate holders: the sidecar's listeners, the sidecar's clients, and the servers that the
// sidecar connects to.
const (
	CouchListener    Holder = "couch_listener"
	AMQPListener     Holder = "amqp_listener"
	API              Holder = "api"
	LeaseStoreClient Holder = "lease_store_client"
	RabbitMQClient   Holder = "rabbitmq_client"
	LeaseStore       Holder = "lease_store"
	Registry         Holder = "registry"
	CouchDB          Holder = "couchdb"
	RabbitMQ         Holder = "rabbitmq"
)

const (
	day = 24 * time.Hour
	// checkInterval is how often all certificates are checked for upcoming expiry.
	checkInterval = time.Hour
)

// Options configures a [Watch]. All fields are optional.
type Options struct {
	// WarnBefore is how long before a certificate expires to start logging warnings.
	WarnBefore time.Duration
	Logger     *zap.Logger
	// Now returns the current time, which expiry dates are compared with. It defaults to
	// [time.Now].
	Now func() time.Time
}

// Watch tracks the expiry times of the certificates in use. It implements [prometheus.Collector].
type Watch struct {
	opts Options
	desc *prometheus.Desc

	mu       sync.Mutex
	expiries map[Holder]time.Time
	// lastWarned is when each holder's expiry was last logged.
	lastWarned map[Holder]time.Time
}

// NewWatch returns an empty [Watch]. Certificates are added with [Watch.Record].
func NewWatch(o Options) *Watch {
	if o.Logger == nil {
		o.Logger = zap.NewNop()
	}
	if o.Now == nil {
		o.Now = time.Now
	}
	return &Watch{
		opts: o, expiries: make(map[Holder]time.Time), lastWarned: make(map[Holder]time.Time),
		desc: prometheus.NewDesc("fencerider_certificate_days_left",
			"Days until a TLS certificate expires, by holder. Negative once it has expired.", []string{"holder"}, nil),
	}
}

// Record saves the expiry time of the leaf certificate in chain, which h presents. It logs a
// warning if the certificate expires soon.
func (w *Watch) Record(h Holder, chain ...*x509.Certificate) {
	if w == nil || len(chain) == 0 {
		return
	}
	end := chain[0].NotAfter
	w.mu.Lock()
	if w.expiries[h] != end {
		w.expiries[h] = end
		delete(w.lastWarned, h)
	}
	w.mu.Unlock()
	w.warnIfExpiring(h)
}

// ClientConfig returns a copy of c that records the server's certificate under h on every
// handshake. If c is nil, it starts from a default configuration that trusts the system's CAs.
func (w *Watch) ClientConfig(h Holder, c *tls.Config) *tls.Config {
	if c == nil {
		c = &tls.Config{MinVersion: tls.VersionTLS12}
	}
	c = c.Clone()
	c.VerifyConnection = func(s tls.ConnectionState) error {
		w.Record(h, s.PeerCertificates...)
		return nil
	}
	return c
}

// warnIfExpiring logs a message if h's certificate expires soon or has expired. It logs at most
// once a day for each certificate.
func (w *Watch) warnIfExpiring(h Holder) {
	now := w.opts.Now()
	w.mu.Lock()
	end, announced := w.expiries[h], w.lastWarned[h]
	due := end.Sub(now) < w.opts.WarnBefore && now.Sub(announced) >= day
	if due {
		w.lastWarned[h] = now
	}
	w.mu.Unlock()
	fields := []zap.Field{zap.String("holder", string(h)), zap.Time("ends", end)}
	switch {
	case !due:
	case now.After(end):
		w.opts.Logger.Error("a TLS certificate has expired; replace it, "+
			"and run `fencerider reload` if it is one of the sidecar's own certificates", fields...)
	default:
		w.opts.Logger.Warn("a TLS certificate expires soon; replace it, "+
			"and run `fencerider reload` if it is one of the sidecar's own certificates", fields...)
	}
}

// Run checks all certificates for upcoming expiry once an hour, until ctx is done.
func (w *Watch) Run(ctx context.Context) {
	tick := time.NewTicker(checkInterval)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		for _, e := range w.Expiries() {
			w.warnIfExpiring(e.Holder)
		}
	}
}

// Expiry describes when a certificate expires. Soon is set if the time left is less than
// [Options.WarnBefore].
type Expiry struct {
	Holder   Holder
	NotAfter time.Time
	Left     time.Duration
	Soon     bool
}

// Expiries returns the expiry times of all recorded certificates, sorted by holder.
func (w *Watch) Expiries() []Expiry {
	if w == nil {
		return nil
	}
	now := w.opts.Now()
	w.mu.Lock()
	defer w.mu.Unlock()
	out := make([]Expiry, 0, len(w.expiries))
	for h, end := range w.expiries {
		left := end.Sub(now)
		out = append(out, Expiry{h, end, left, left < w.opts.WarnBefore})
	}
	slices.SortFunc(out, func(a, b Expiry) int { return strings.Compare(string(a.Holder), string(b.Holder)) })
	return out
}

// Describe implements [prometheus.Collector].
func (w *Watch) Describe(ch chan<- *prometheus.Desc) { ch <- w.desc }

// Collect implements [prometheus.Collector].
func (w *Watch) Collect(ch chan<- prometheus.Metric) {
	for _, e := range w.Expiries() {
		ch <- prometheus.MustNewConstMetric(w.desc, prometheus.GaugeValue, e.Left.Hours()/24, string(e.Holder))
	}
}
