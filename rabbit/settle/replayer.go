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

// Options configure a [Replayer].
type Options struct {
	// Upstream is the broker's URL, including the credentials that settlement logs in with.
	Upstream *url.URL
	// Hosts and TLS are passed to [upstream.New].
	Hosts  []string
	TLS    *tls.Config
	Logger *zap.Logger
	// Connect, if set, replaces the function that opens network connections to the broker.
	Connect upstream.Connect
	// OnQuarantine, if set, is called with the cause whenever a message is quarantined. The cause
	// never contains data from the message.
	OnQuarantine func(ctx context.Context, entry leaseclient.Entry, cause string)
}

// Replayer publishes accepted messages for which the original sidecar received no confirm, using
// exactly the bytes that the original sidecar would have sent. It doesn't use an AMQP client
// library, which would re-encode the headers. It opens a new connection for each settlement, and is
// safe for concurrent use.
type Replayer struct {
	opts Options
	up   *upstream.Broker

	// Permissions are the publish permissions that workers' users are known to have.
	Permissions *Permissions
	drains      drains

	mu sync.Mutex
	// metadata holds the [Metadata] that isn't stored in a message's own log entry. For this
	// process's messages, the map key is the commit ID. For another sidecar's messages, the
	// metadata comes from a presence entry (see [EncodePresenceEntry]), and the key comes from
	// [presenceEntryKey].
	metadata map[string]Metadata
}

var _ fence.Replayer = (*Replayer)(nil)

// maxMetadata limits how many commits the [Replayer] holds [Metadata] for. Evicting a message's
// metadata can delay the message, but never causes it to be sent too early.
const maxMetadata = 10_000

// New returns a [Replayer] for the broker in o.Upstream.
func New(o Options) (*Replayer, error) {
	up, err := upstream.New(o.Upstream, o.Hosts, o.TLS)
	if err != nil {
		return nil, err
	}
	up.ConnectWith(o.Connect)
	o.Logger = cmp.Or(o.Logger, zap.NewNop())
	return &Replayer{opts: o, up: up, Permissions: newPermissions(), metadata: make(map[string]Metadata)}, nil
}

// SetMetadata stores the metadata for a commit that this process is handing over to settlement. It
// overrides the metadata in the commit's log entry.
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

// presenceEntryKey returns the key in Replayer.metadata for metadata that was read from a presence
// entry. The key includes the lease ID, because another lease may use the same commit ID.
func presenceEntryKey(leaseID, commitID string) string { return leaseID + " " + commitID }

// metadataOf returns the metadata that this process holds in memory for a log entry. If there is
// none, it returns logged, the metadata from the entry itself.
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

// dropMetadata deletes the in-memory metadata of a commit that has been settled.
func (e *Replayer) dropMetadata(entry leaseclient.Entry) {
	e.mu.Lock()
	defer e.mu.Unlock()
	delete(e.metadata, entry.ID)
	delete(e.metadata, presenceEntryKey(entry.LeaseID, entry.ID))
}

// Settle implements [fence.Replayer]. It publishes one message at a time and waits for each
// confirm. That preserves the order of the messages, and shows which message caused a failure.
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

// settlement holds the state of one call to [Replayer.Settle].
type settlement struct {
	replayer *Replayer
	claim    fence.Claim
	// p is the broker connection, which is logged in to the virtual host vhost. It is nil until an
	// entry needs a connection.
	p     *publisher
	vhost string
	// connected is when the connection p was opened and the broker was found to be accepting
	// messages.
	connected time.Time
	// deletedPresence caches the name of the last presence queue that was found to be deleted.
	// Every connection uses a new name, so a deleted queue never reappears.
	deletedPresence string
}

// settle finishes one commit log entry and returns its outcome.
func (s *settlement) settle(ctx context.Context, entry leaseclient.Entry) (leaseclient.Outcome, error) {
	if IsAck(entry.Effect) {
		// An acknowledgement can't be replayed, because only the channel that received a message
		// can acknowledge it. If the acknowledgement was lost, the broker redelivers the message.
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

// byOperator reports whether an operator is retrying quarantined messages. Such a retry skips the
// permission check and the wait for earlier connections, because the operator has approved the
// messages and they are already out of order.
func (s *settlement) byOperator() bool { return s.claim == fence.Claim{} }

// settlePresenceEntry processes a presence entry from the commit log; see [EncodePresenceEntry]. It
// records which permissions the entry lists as unverified, and then waits until the connection that
// wrote the entry has closed. It does nothing if the entry is an ordinary acknowledgement.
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

// awaitEarlier connects to a virtual host, and checks that no earlier connection can still deliver
// the entry's message. That covers both the original connection, which owns the queue named
// presence, and the connection of any earlier settlement. awaitEarlier returns
// [errEarlierConnection] until the broker has deleted the exclusive queues of those connections or
// [DrainTime] has passed. This is rule PRESENCE in e2e/model.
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
