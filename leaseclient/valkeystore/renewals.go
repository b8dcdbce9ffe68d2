package valkeystore

import (
	"context"
	"sync"
	"time"

	"github.com/valkey-io/valkey-go"
)

// Valkey answers the commands of one connection in order, but alternates between connections. On
// the shared connection, a renewal would wait for every call that was sent before it, and a lease
// could expire behind thousands of them. So renewals never share a queue with other calls:
//
//   - With a single server or Sentinel, they use a second client with one pipelined connection.
//     The first renewal opens it, so a process whose leases are all short never has one.
//   - In a cluster, every call takes a dedicated connection, and renewals have their own quota.
//
// If the second client cannot connect to the server of the shared client, renewals use the shared
// client until a later attempt succeeds.

// renewalClient is the second client of a [connection]. It is closed and replaced with the first.
type renewalClient struct {
	mu     sync.Mutex
	client valkey.Client
	// dialing is not nil during an attempt to connect, and is closed at the end of that attempt.
	dialing chan struct{}
	// retryAt is the boot time of the next attempt after a failure, or zero before any failure.
	retryAt time.Duration
	closed  bool
}

// clientForRenewal returns the client through which a renewal is sent. shared is the client of all
// other calls.
func (s *Store) clientForRenewal(ctx context.Context, shared valkey.Client) valkey.Client {
	c := s.client.Load()
	if c == nil || shared.Mode() == valkey.ClientModeCluster {
		return shared
	}
	client, dialing := c.renewals.get(s, c)
	if dialing != nil {
		// Leave half of the renewal's time for sending it through the shared client.
		deadline, _ := ctx.Deadline()
		select {
		case <-dialing:
			client, _ = c.renewals.get(s, c)
		case <-time.After(time.Until(deadline) / 2):
		case <-ctx.Done():
		}
	}
	if client == nil {
		return shared
	}
	return client
}

// get returns the client if it is connected, and otherwise starts to connect if an attempt is due.
// dialing is set only during the first attempt, because later attempts are not worth waiting for.
func (r *renewalClient) get(s *Store, shared *connection) (client valkey.Client, dialing <-chan struct{}) {
	r.mu.Lock()
	defer r.mu.Unlock()
	due := r.client == nil && r.dialing == nil && !r.closed && s.opts.Clock.Boot() >= r.retryAt
	if due && s.background(func() { r.dial(s, shared) }) {
		r.dialing = make(chan struct{})
	}
	if r.retryAt != 0 {
		return r.client, nil
	}
	return r.client, r.dialing
}

// dial makes one attempt to connect.
func (r *renewalClient) dial(s *Store, shared *connection) {
	option := s.clientOption
	option.PipelineMultiplex = multiplexFor(1)
	option.AlwaysPipelining = true // otherwise a lone call ignores the cancellation of its context
	client, err := valkey.NewClient(option)
	usable := err == nil && s.reachesServerOf(shared, client)

	r.mu.Lock()
	keep := usable && !r.closed
	if keep {
		r.client = client
	} else {
		r.retryAt = s.opts.Clock.Boot() + minClientAge
	}
	close(r.dialing)
	r.dialing = nil
	r.mu.Unlock()
	if err == nil && !keep {
		client.Close()
	}
}

// reachesServerOf reports whether a new client has reached the same server as c, as far as that is
// known. After a failover, the configured name leads to another server. All calls must then move
// there together, which they do when c is replaced. With Sentinel, each client follows by itself.
func (s *Store) reachesServerOf(c *connection, client valkey.Client) bool {
	runID := c.server.Load()
	if runID == nil || !s.clientOption.ForceSingleClient {
		return true
	}
	ctx, cancel := context.WithTimeout(s.ctx, s.opts.CallTimeout)
	defer cancel()
	other, err := serverInfo(ctx, client)
	if err != nil || other["run_id"] == *runID {
		return err == nil
	}
	// The server may also have restarted, and c may have reconnected to it.
	own, err := serverInfo(ctx, c.client)
	return err == nil && own["run_id"] == other["run_id"]
}

// close closes the client. A client that is still connecting is closed when its attempt ends.
func (r *renewalClient) close() {
	r.mu.Lock()
	client := r.client
	r.closed = true
	r.mu.Unlock()
	if client != nil {
		client.Close()
	}
}
