package valkeystore

import (
	"context"
	"sync"
	"time"

	"github.com/valkey-io/valkey-go"
)

// Valkey answers the commands on one connection in order, but alternates between connections. On a
// shared connection, a renewal would wait for every call sent before it, and the lease could expire
// behind thousands of them. Renewals therefore use separate connections:
//
//   - With a single server or Sentinel, renewals use a second client with one pipelined connection.
//     The first renewal opens that client, so a process that never renews a lease doesn't need it.
//   - In a cluster, every call uses a dedicated connection, and renewals have their own connection
//     quota.
//
// If the second client can't connect to the same server as the shared client, renewals fall back to
// the shared client until a later connection attempt succeeds.

// renewalClient is the separate Valkey client that a [connection] uses for lease renewals. It is
// closed and replaced together with the main client.
type renewalClient struct {
	mu     sync.Mutex
	client valkey.Client
	// dialing is non-nil while a connection attempt is in progress, and is closed when that attempt
	// finishes.
	dialing chan struct{}
	// retryAt is the earliest boot clock time for reconnecting after a failed attempt, or zero if
	// no attempt has failed.
	retryAt time.Duration
	closed  bool
}

// clientForRenewal returns the client to send a lease renewal on. It falls back to shared, the
// client for all other calls, if the separate renewal client isn't available.
func (s *Store) clientForRenewal(ctx context.Context, shared valkey.Client) valkey.Client {
	c := s.client.Load()
	if c == nil || shared.Mode() == valkey.ClientModeCluster {
		return shared
	}
	client, dialing := c.renewals.get(s, c)
	if dialing != nil {
		// Wait for the renewal client for at most half of the remaining time, so that there is
		// still time to fall back to the shared client.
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

// get returns the renewal client if it is connected. Otherwise, it starts a connection attempt in
// the background if one is due. The dialing channel lets the caller wait for the first attempt. It
// is nil once an attempt has failed, because retries aren't worth waiting for.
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

// dial makes one attempt to connect the renewal client to the same server as shared.
func (r *renewalClient) dial(s *Store, shared *connection) {
	option := s.clientOption
	option.PipelineMultiplex = multiplexFor(1)
	// Without pipelining, valkey-go ignores context cancellation when only one call is in flight.
	option.AlwaysPipelining = true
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

// reachesServerOf reports whether client is connected to the same server as c. After a failover,
// the configured host name can resolve to another server, and renewals must not switch to that
// server before the other calls do. They all switch together when c is replaced. The result is true
// if c's server is unknown, and with Sentinel, where each client follows the primary on its own.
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
	// The run_id also changes when the server restarts, so check whether c has reconnected to the
	// same restarted server.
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
