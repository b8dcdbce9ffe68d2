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

// Options configure an [Replayer].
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

// Replayer publishes accepted messages for which their own sidecar got no confirm, with exactly the
// bytes that the sidecar would have sent. It uses no client library, because that would re-encode the
// headers. It opens a connection for each settlement, and is safe for concurrent use.
type Replayer struct {
	opts Options
	up   *upstream.Broker

	// Permissions are the publish permissions that workers' users are known to have.
	Permissions *Permissions
	drains      drains

	mu sync.Mutex
	// metadata has notes that are not in a message's own log entry. For this process's messages the key
	// is the commit id. For notes from other sidecars' presence entries it is [presenceEntryKey].
	metadata map[string]Metadata
}

var _ fence.Replayer = (*Replayer)(nil)

// maxMetadata bounds the notes of commits that were handed to settlement. Dropping a message's notes can
// delay the message, but never lets it be sent too early.
const maxMetadata = 10_000

// New returns an effector.
func New(o Options) (*Replayer, error) {
	up, err := upstream.New(o.Upstream, o.Hosts, o.TLS)
	if err != nil {
		return nil, err
	}
	up.ConnectWith(o.Connect)
	o.Logger = cmp.Or(o.Logger, zap.NewNop())
	return &Replayer{opts: o, up: up, Permissions: newPermissions(), metadata: make(map[string]Metadata)}, nil
}

// SetMetadata keeps the notes of a commit of this process that is handed over to settlement.
func (e *Replayer) SetMetadata(commitID string, n Metadata) {
	if e == nil {
		return
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if len(e.metadata) >= maxMetadata {
		clear(e.metadata)
	}
	e.metadata[commitID] = n
}

// presenceEntryKey is the key of the notes from a presence entry. It includes the lease id, because another
// lease may use the same commit id.
func presenceEntryKey(leaseID, commitID string) string { return leaseID + " " + commitID }

// metadataOf returns the notes that this process has for an entry, or else the logged ones.
func (e *Replayer) metadataOf(entry leaseclient.Entry, logged Metadata) Metadata {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, key := range []string{entry.ID, presenceEntryKey(entry.LeaseID, entry.ID)} {
		if n, ok := e.metadata[key]; ok {
			return n
		}
	}
	return logged
}

// dropMetadata drops the notes of a commit that is settled.
func (e *Replayer) dropMetadata(entry leaseclient.Entry) {
	e.mu.Lock()
	defer e.mu.Unlock()
	delete(e.metadata, entry.ID)
	delete(e.metadata, presenceEntryKey(entry.LeaseID, entry.ID))
}

// Settle implements [fence.Replayer]. Messages go one by one: the next is sent
// when the broker has confirmed the one before, so that order is kept and a
// failure belongs to one message.
func (e *Replayer) Settle(ctx context.Context, entries []leaseclient.Entry, claim fence.Claim) (out []leaseclient.Outcome, err error) {
	s := &settlement{replayer: e, claim: claim}
	defer func() { s.disconnect(err == nil) }()
	for _, entry := range entries {
		o, err := s.settle(ctx, entry)
		if err != nil {
			if errors.Is(err, errEarlierConnection) {
				e.drains.start(entry, claim.At, s.connected)
			} else if len(out) == 0 {
				e.drains.reset(entry.LockKey)
			}
			return out, fmt.Errorf("settle messages: %w", err)
		}
		e.dropMetadata(entry)
		out = append(out, o)
	}
	return out, nil
}

// settlement is one call of [Replayer.Settle].
type settlement struct {
	replayer *Replayer
	claim    fence.Claim
	// p is the connection to the virtual host vhost; nil until an entry needs one.
	p     *publisher
	vhost string
	// connected is when the broker was seen to accept messages on p.
	connected time.Time
	// deletedPresence is the last presence queue that was found deleted. Each connection uses a new name, so the
	// queue never returns.
	deletedPresence string
}

// settle finishes one entry.
func (s *settlement) settle(ctx context.Context, entry leaseclient.Entry) (leaseclient.Outcome, error) {
	if IsAck(entry.Effect) {
		// Only the channel that got a message can acknowledge it. If the acknowledgement was lost, the
		// broker redelivers the message.
		return leaseclient.OutcomeCancelled, s.settlePresenceEntry(ctx, entry)
	}
	quarantine := func(why string) (leaseclient.Outcome, error) {
		s.replayer.opts.Logger.Warn("quarantined a message: "+why,
			zap.String("commit_id", entry.ID), zap.String("exchange_and_routing_key", entry.Target))
		if s.replayer.opts.OnQuarantine != nil {
			s.replayer.opts.OnQuarantine(ctx, entry, why)
		}
		return leaseclient.OutcomeQuarantined, nil
	}
	vhost, m, err := DecodePayload(entry.Effect)
	if err != nil {
		return quarantine(err.Error())
	}
	n := s.replayer.metadataOf(entry, m.Metadata)
	switch err := s.awaitEarlier(ctx, entry, vhost, n.Presence); {
	case vhostGone(err):
		return quarantine("its virtual host is gone")
	case err != nil:
		return "", err
	case n.Permission != "" && !s.byOperator() && !s.replayer.Permissions.Has(n.Permission):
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

// settlePresenceEntry records the unverified permissions of a presence entry, and waits until the entry's
// connection has closed. It does nothing for an ordinary acknowledgement.
func (s *settlement) settlePresenceEntry(ctx context.Context, entry leaseclient.Entry) error {
	vhost, queue, unverified, ok := DecodePresenceEntry(entry.Effect)
	if !ok {
		return nil
	}
	for id, permission := range unverified {
		s.replayer.SetMetadata(presenceEntryKey(entry.LeaseID, id), Metadata{Permission: permission})
	}
	if s.replayer.metadataOf(entry, Metadata{Presence: queue}).Presence == "" {
		return nil
	}
	if err := s.awaitEarlier(ctx, entry, vhost, queue); !vhostGone(err) {
		return err
	}
	return nil
}

// awaitEarlier connects to a virtual host, and makes sure that no earlier connection can still deliver
// an entry: neither that of another settlement, nor the one with a presence queue. The error is
// [errEarlierConnection] until the broker has deleted their queues or [DrainTime] has passed.
// This is rule PRESENCE of e2e/model.
func (s *settlement) awaitEarlier(ctx context.Context, entry leaseclient.Entry, vhost, presence string) (err error) {
	if s.p == nil || s.vhost != vhost || s.p.ended {
		s.disconnect(true)
		if s.p, err = s.replayer.connect(ctx, vhost); err != nil {
			return err
		}
		s.vhost, s.connected = vhost, time.Now()
	}
	if s.byOperator() || s.replayer.drains.elapsed(entry) {
		return nil
	}
	if presence != "" && presence != s.deletedPresence {
		if err := s.p.awaitGone(ctx, presence); err != nil {
			return err
		}
		s.deletedPresence = presence
	}
	return s.p.lockSettlement(ctx, entry.LockKey)
}

// disconnect closes the connection, if there is one.
func (s *settlement) disconnect(orderly bool) {
	if s.p != nil {
		s.p.end(orderly)
	}
}
