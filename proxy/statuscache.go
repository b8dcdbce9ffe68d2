package proxy

import (
	"context"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/audit"
	"github.com/starintel/fencerider/proxy/control"
	"github.com/starintel/fencerider/proxy/why"
)

// pageCacheTTL is the minimum time between two refreshes of the status page's data, and between two
// of its `why` queries. The page requires no authentication, so its callers must not be able to
// overload the lease store.
const pageCacheTTL = 5 * time.Second

// pageCache holds the data that the status page most recently read from the servers.
type pageCache struct {
	overview throttledCache[overview]
	answer   throttledCache[pageAnswer]
}

// throttledCache caches a single value for [pageCacheTTL] and shares it among all callers. The zero
// value is ready to use, and it is safe for concurrent use.
type throttledCache[T overview | pageAnswer] struct {
	mu      sync.Mutex
	key     string
	value   T
	expires time.Time
}

// get returns the cached value for key, calling read first if the cache has expired. If the cache
// holds an unexpired value for a different key, get returns how long the caller must wait instead.
func (p *throttledCache[T]) get(key string, read func() T) (value T, wait time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch wait = time.Until(p.expires); {
	case wait <= 0:
		p.key, p.value = key, read()
		p.expires = time.Now().Add(pageCacheTTL)
	case key != p.key:
		return value, wait
	}
	return p.value, 0
}

// overview is the data that the status page reads from the servers.
type overview struct {
	servers []control.Check
	// holders describes the current lease holder of each key that this sidecar has been waiting for
	// the longest.
	holders map[leaseclient.Identity]string
	fleet   why.Fleet
	failed  why.Recent
	kinds   kindChart
	// policyEdited is set if the policy file differs from the loaded policy.
	policyEdited bool
}

// readOverview returns the cached overview, refreshing it if it has expired. The refresh ignores
// the cancellation of ctx, because other requests share its result.
func (s *Sidecar) readOverview(ctx context.Context) overview {
	latest, _ := s.pageCache.overview.get("", func() (o overview) {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), probeTimeout)
		defer cancel()
		var readers sync.WaitGroup
		if e := s.opts.Why; e != nil {
			readers.Go(func() { o.holders = e.Holders(ctx, s.opts.Waits.All()) })
			readers.Go(func() {
				var err error
				if o.fleet, err = e.Fleet(ctx); err != nil {
					o.fleet.Notes = []string{"Can't list other sidecars: the lease store is unreachable or closed for recovery."}
					o.failed.Notes = []string{why.JournalUnreadableNote}
					return
				}
				o.failed = e.Recent(ctx)
				o.failed.Notes = append(o.failed.Notes, o.fleet.Unrecorded...)
				o.kinds = readKindChart(ctx, e)
			})
		}
		readers.Go(func() { o.policyEdited = s.isPolicyEdited(ctx) })
		o.servers = s.checkServers(ctx)
		readers.Wait()
		return o
	})
	return latest
}

// maxDrawnLeases is the maximum number of leases drawn in a key's timeline. The store doesn't keep
// more than this many job leases per key.
const maxDrawnLeases = 20

// pageAnswer is the result of a `why` query on the status page: the command's output or error
// message, and a timeline of each matching lock.
type pageAnswer struct {
	Text      string
	TimeLines []timeline
}

// readAnswer runs a `why` query for a key. If the query is rate limited, it returns how long the
// caller must wait instead. The query never reads CouchDB documents, because that would let an
// unauthenticated caller use the sidecar's CouchDB credentials.
func (s *Sidecar) readAnswer(ctx context.Context, key string) (pageAnswer, time.Duration) {
	return s.pageCache.answer.get(key, func() pageAnswer {
		explainer := *s.opts.Why
		explainer.ReadDocument = nil
		explainer.LastLeases = maxDrawnLeases
		event := inspectEvent
		answer, err := runAudited(s, &event, func(e *audit.Event) (why.Answer, error) {
			a, err := explainer.Explain(context.WithoutCancel(ctx), why.Question{Text: key})
			if len(a.Locks) > 0 {
				e.Identity = a.Locks[0].Identity
			}
			return a, err
		})
		if err != nil {
			return pageAnswer{Text: "The lookup failed: " + leaseclient.AsError(err).Public()}
		}
		var timelines []timeline
		for i, l := range answer.Locks {
			timelines = append(timelines, timelineOf(l))
			answer.Locks[i].Last = l.Last[:min(len(l.Last), why.DefaultLastLeases)]
		}
		var text strings.Builder
		_ = answer.Print(&text, key) // Writing to a strings.Builder never fails.
		return pageAnswer{Text: text.String(), TimeLines: timelines}
	})
}

// maySeeFleet reports whether a request may see other sidecars and run `why` for any key. It always
// returns false if several workers share the sidecar: the control socket denies those workers this
// access, and the status page can't distinguish them from an operator.
func (s *Sidecar) maySeeFleet(r *http.Request) bool {
	return s.opts.Why != nil && s.opts.Workers == nil && isLocal(r)
}

// isLocal reports whether a request comes from this machine and is addressed to it. A Host header
// that isn't loopback suggests DNS rebinding through a browser, and a forwarding header indicates a
// remote caller behind a proxy.
func isLocal(r *http.Request) bool {
	peer, _, _ := net.SplitHostPort(r.RemoteAddr)
	host := (&url.URL{Host: r.Host}).Hostname()
	isLoopbackHost := strings.EqualFold(host, "localhost") || net.ParseIP(host).IsLoopback()
	proxied := slices.ContainsFunc([]string{"Forwarded", "X-Forwarded-For", "X-Real-Ip"}, func(name string) bool { return r.Header.Get(name) != "" })
	return net.ParseIP(peer).IsLoopback() && isLoopbackHost && !proxied
}
