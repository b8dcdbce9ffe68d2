package settle

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/url"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/upstream"
)

// Options configure an [Effector].
type Options struct {
	// Upstream is the broker's URL; its credentials are those of settlement.
	Upstream *url.URL
	// Hosts and TLS are those of [upstream.New].
	Hosts  []string
	TLS    *tls.Config
	Logger *zap.Logger
	// Connect, if set, replaces the network to the broker.
	Connect upstream.Connect
	// OnQuarantine, if set, gets the cause when a message is quarantined. The cause contains no data
	// of the message.
	OnQuarantine func(ctx context.Context, entry leaseclient.Entry, cause string)
}

// Effector publishes accepted messages for which their own sidecar got no confirm, with exactly the
// bytes that the sidecar would have sent. It uses no client library, because that would re-encode the
// headers. It opens a connection for each settlement, and is safe for concurrent use.
type Effector struct {
	opts Options
	up   *upstream.Broker

	// Rights are the publish permissions that workers' users are known to have.
	Rights *Rights
	drains drains

	mu sync.Mutex
	// handed has notes that are not in a message's own log entry. For this process's messages the key
	// is the commit id. For notes from other sidecars' presence entries it is [namedKey].
	handed map[string]Notes
}

var _ fence.Effector = (*Effector)(nil)

// maxHanded bounds the notes of commits that were handed to settlement. Dropping a message's notes can
// delay the message, but never lets it be sent too early.
const maxHanded = 10_000

// New returns an effector.
func New(o Options) (*Effector, error) {
	up, err := upstream.New(o.Upstream, o.Hosts, o.TLS)
	if err != nil {
		return nil, err
	}
	up.ConnectWith(o.Connect)
	o.Logger = cmp.Or(o.Logger, zap.NewNop())
	return &Effector{opts: o, up: up, Rights: newRights(), handed: make(map[string]Notes)}, nil
}

// Hand keeps the notes of a commit of this process that is handed over to settlement.
func (e *Effector) Hand(commitID string, n Notes) {
	if e == nil {
		return
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if len(e.handed) >= maxHanded {
		clear(e.handed)
	}
	e.handed[commitID] = n
}

// namedKey is the key of the notes from a presence entry. It includes the lease id, because another
// lease may use the same commit id.
func namedKey(leaseID, commitID string) string { return leaseID + " " + commitID }

// notesOf returns the notes that this process has for an entry, or else the logged ones.
func (e *Effector) notesOf(entry leaseclient.Entry, logged Notes) Notes {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, key := range []string{entry.ID, namedKey(entry.LeaseID, entry.ID)} {
		if n, ok := e.handed[key]; ok {
			return n
		}
	}
	return logged
}

// decided drops the notes of a commit that is settled.
func (e *Effector) decided(entry leaseclient.Entry) {
	e.mu.Lock()
	defer e.mu.Unlock()
	delete(e.handed, entry.ID)
	delete(e.handed, namedKey(entry.LeaseID, entry.ID))
}

// Settle implements [fence.Effector]. Messages go one by one: the next is sent
// when the broker has confirmed the one before, so that order is kept and a
// failure belongs to one message.
func (e *Effector) Settle(ctx context.Context, entries []leaseclient.Entry, claim fence.Claim) (out []leaseclient.Outcome, err error) {
	s := &settlement{e: e, claim: claim}
	defer func() { s.disconnect(err == nil) }()
	for _, entry := range entries {
		o, err := s.settle(ctx, entry)
		if err != nil {
			if errors.Is(err, errStillThere) {
				e.drains.start(entry, claim.At, s.connected)
			} else if len(out) == 0 {
				e.drains.interrupt(entry.LockKey)
			}
			return out, fmt.Errorf("settle messages: %w", err)
		}
		e.decided(entry)
		out = append(out, o)
	}
	return out, nil
}

// settlement is one call of [Effector.Settle].
type settlement struct {
	e     *Effector
	claim fence.Claim
	// p is the connection to the virtual host vhost; nil until an entry needs one.
	p     *publisher
	vhost string
	// connected is when the broker was seen to accept messages on p.
	connected time.Time
	// gone is the last presence queue that was found deleted. Each connection uses a new name, so the
	// queue never returns.
	gone string
}

// settle finishes one entry.
func (s *settlement) settle(ctx context.Context, entry leaseclient.Entry) (leaseclient.Outcome, error) {
	if IsAck(entry.Effect) {
		// Only the channel that got a message can acknowledge it. If the acknowledgement was lost, the
		// broker redelivers the message.
		return leaseclient.OutcomeCancelled, s.readNaming(ctx, entry)
	}
	quarantine := func(why string) (leaseclient.Outcome, error) {
		s.e.opts.Logger.Warn("quarantined a message: "+why,
			zap.String("commit_id", entry.ID), zap.String("exchange_and_routing_key", entry.Target))
		if s.e.opts.OnQuarantine != nil {
			s.e.opts.OnQuarantine(ctx, entry, why)
		}
		return leaseclient.OutcomeQuarantined, nil
	}
	vhost, m, err := DecodeEffect(entry.Effect)
	if err != nil {
		return quarantine(err.Error())
	}
	n := s.e.notesOf(entry, m.Notes)
	switch err := s.awaitEarlier(ctx, entry, vhost, n.Presence); {
	case vhostGone(err):
		return quarantine("its virtual host is gone")
	case err != nil:
		return "", err
	case n.Right != "" && !s.byOperator() && !s.e.Rights.Has(n.Right):
		return quarantine("RabbitMQ has not said yet whether its worker's user may publish to that exchange")
	}
	o, err := s.p.deliver(ctx, s.claim, m, m.Stamped(fence.StampOf(entry)))
	if o == leaseclient.OutcomeQuarantined {
		return quarantine("it cannot be delivered: " + s.p.cause)
	}
	return o, err
}

// byOperator reports whether an operator is delivering messages from the quarantine. The permission
// check and the wait for earlier connections are skipped then: the operator has approved the messages,
// and they are out of order anyway.
func (s *settlement) byOperator() bool { return s.claim == fence.Claim{} }

// readNaming records the unverified permissions of a presence entry, and waits until the entry's
// connection has closed. It does nothing for an ordinary acknowledgement.
func (s *settlement) readNaming(ctx context.Context, entry leaseclient.Entry) error {
	vhost, queue, unproved, ok := DecodeNaming(entry.Effect)
	if !ok {
		return nil
	}
	for id, right := range unproved {
		s.e.Hand(namedKey(entry.LeaseID, id), Notes{Right: right})
	}
	if s.e.notesOf(entry, Notes{Presence: queue}).Presence == "" {
		return nil
	}
	if err := s.awaitEarlier(ctx, entry, vhost, queue); !vhostGone(err) {
		return err
	}
	return nil
}

// awaitEarlier connects to a virtual host, and makes sure that no earlier connection can still deliver
// an entry: neither that of another settlement, nor the one with a presence queue. The error is
// [errStillThere] until the broker has deleted their queues or [DrainTime] has passed.
// This is rule PRESENCE of e2e/model.
func (s *settlement) awaitEarlier(ctx context.Context, entry leaseclient.Entry, vhost, presence string) (err error) {
	if s.p == nil || s.vhost != vhost || s.p.ended {
		s.disconnect(true)
		if s.p, err = s.e.connect(ctx, vhost); err != nil {
			return err
		}
		s.vhost, s.connected = vhost, time.Now()
	}
	if s.byOperator() || s.e.drains.over(entry) {
		return nil
	}
	if presence != "" && presence != s.gone {
		if err := s.p.awaitGone(ctx, presence); err != nil {
			return err
		}
		s.gone = presence
	}
	return s.p.exclude(ctx, entry.LockKey)
}

// disconnect closes the connection, if there is one.
func (s *settlement) disconnect(orderly bool) {
	if s.p != nil {
		s.p.end(orderly)
	}
}
