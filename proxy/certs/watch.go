// Package certs watches the sidecar's own certificates and those of its servers. It
// reports when they expire, and why one was refused.
//
// The package never decides whether a certificate is accepted: crypto/tls does. An
// expired certificate is reported and stays in use, because peers may still accept it.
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

// Holder names who shows a certificate. The set is closed, since it labels a metric.
type Holder string

// The holders: the sidecar's listeners, the sidecar as a client, and the servers.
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
	// checkInterval is the pause between two checks of all certificates.
	checkInterval = time.Hour
)

// Options configure a [Watch]. Zero values mean the defaults.
type Options struct {
	// WarnBefore is how long before the end of a certificate the log warns of it.
	WarnBefore time.Duration
	Logger     *zap.Logger
	// Now is the time of day, by which certificates are valid; [time.Now].
	Now func() time.Time
}

// Watch knows when the certificates in use expire. It is a [prometheus.Collector].
type Watch struct {
	opts Options
	desc *prometheus.Desc

	mu       sync.Mutex
	expiries map[Holder]time.Time
	// lastWarned is when each holder's expiry was last logged.
	lastWarned map[Holder]time.Time
}

// NewWatch returns a watch that knows no certificate yet.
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
			"Days until a certificate expires, by its holder; negative afterwards.", []string{"holder"}, nil),
	}
}

// Record notes the certificate that a holder shows: the first of its chain.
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

// ClientConfig makes a client's TLS configuration note the certificate of the server. For nil it returns a configuration that trusts the
// authorities of the system.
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

// warnIfExpiring logs, once a day, a certificate that expires soon or has expired.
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
		w.opts.Logger.Error("a certificate has expired: replace it, then run `fencerider reload` where it is the sidecar's own", fields...)
	default:
		w.opts.Logger.Warn("a certificate expires soon: replace it, then run `fencerider reload` where it is the sidecar's own", fields...)
	}
}

// Run looks at all certificates every hour, until ctx ends.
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

// Expiry is the expiry of one certificate. Soon is set if it is near enough for a
// warning.
type Expiry struct {
	Holder   Holder
	NotAfter time.Time
	Left     time.Duration
	Soon     bool
}

// Expiries lists the known expiries, by holder.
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
