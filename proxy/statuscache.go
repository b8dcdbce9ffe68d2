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

// pageCacheTTL is the time between two readings of the status page, and between two of its questions. The page needs no login,
// so its callers must not be able to load the lease store.
const pageCacheTTL = 5 * time.Second

// pageCache has what the status page has read last.
type pageCache struct {
	overview throttledCache[overview]
	answer   throttledCache[pageAnswer]
}

// throttledCache shares one reading among all callers for [pageCacheTTL]. The zero value is ready, and safe for concurrent use.
type throttledCache[T overview | pageAnswer] struct {
	mu      sync.Mutex
	key     string
	value   T
	expires time.Time
}

// get returns the reading of a subject. If the last reading has another subject and the next is not due, it returns the wait instead.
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

// overview is what the status page needs from the servers.
type overview struct {
	servers []control.Check
	// holders names who holds the targets of this sidecar's longest waits.
	holders map[leaseclient.Identity]string
	fleet   why.Fleet
	failed  why.Recent
	kinds   kindChart
	// policyEdited is [control.Status].PolicyEdited.
	policyEdited bool
}

// readOverview returns the latest overview. Callers share it, so the end of one request does not cancel the reading.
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
					o.fleet.Notes = []string{"The lease store does not answer or is closed, so the other sidecars are unknown."}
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

// maxDrawnLeases bounds the leases of a time line. The store keeps no more of a key's jobs.
const maxDrawnLeases = 20

// pageAnswer is the text of `fencerider why`, or of its error, and a picture of each lock.
type pageAnswer struct {
	Text      string
	TimeLines []timeline
}

// readAnswer explains a target, or returns how long the question must wait. It reads no document, since that would lend the
// sidecar's login at CouchDB to the caller.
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
			return pageAnswer{Text: "There is no answer: " + leaseclient.AsError(err).Public()}
		}
		var timelines []timeline
		for i, l := range answer.Locks {
			timelines = append(timelines, timelineOf(l))
			answer.Locks[i].Last = l.Last[:min(len(l.Last), why.DefaultLastLeases)]
		}
		var text strings.Builder
		_ = answer.Print(&text, key) // a builder never fails
		return pageAnswer{Text: text.String(), TimeLines: timelines}
	})
}

// maySeeFleet reports whether a request may see other sidecars, and ask about any target. The workers that share a sidecar may
// not do so on its control socket, and the page cannot tell them from an operator.
func (s *Sidecar) maySeeFleet(r *http.Request) bool {
	return s.opts.Why != nil && s.opts.Workers == nil && isLocal(r)
}

// isLocal reports whether a request comes from this machine, and is meant for it. Another Host shows a browser that a foreign
// name has led here, and the headers of a proxy show a remote caller.
func isLocal(r *http.Request) bool {
	peer, _, _ := net.SplitHostPort(r.RemoteAddr)
	host := (&url.URL{Host: r.Host}).Hostname()
	isLoopbackHost := strings.EqualFold(host, "localhost") || net.ParseIP(host).IsLoopback()
	proxied := slices.ContainsFunc([]string{"Forwarded", "X-Forwarded-For", "X-Real-Ip"}, func(name string) bool { return r.Header.Get(name) != "" })
	return net.ParseIP(peer).IsLoopback() && isLoopbackHost && !proxied
}
