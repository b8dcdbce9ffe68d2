package valkeystore

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/retry"
)

const (
	// maxRestartRetries limits how often a call is retried because Valkey has restarted or because
	// more fencing tokens had to be reserved.
	maxRestartRetries = 6
	// maxRegistryChecks limits how often one call consults the registry. A call has to consult it
	// again if Valkey restarts between the registry check and the script.
	maxRegistryChecks = 3
	// maxRegistered limits the size of the cache of registered leases. A lease that is dropped from
	// the cache is simply registered again.
	maxRegistered = 100_000
	// replicaLag is the maximum lag at which a replica still counts as in sync. Scripts allow two
	// seconds, and the extra second accounts for Valkey rounding the lag down.
	replicaLag = 3 * time.Second
)

// errRestarts is returned when a call runs out of retries because Valkey keeps restarting or
// failing over.
var errRestarts = errors.New("gave up after several retries because the lease store keeps restarting or failing over")

// registryMode returns the script argument that says how this client verifies a lock's token
// counter after Valkey may have lost data.
func (s *Store) registryMode() string {
	switch {
	case s.reserver != nil:
		return "reserving_registry"
	case s.opts.Registry != nil:
		return "registry"
	case s.reservesByClock():
		return "clock"
	case s.opts.TrustHistory:
		return "trust"
	}
	return "none"
}

// quietPeriod returns how long new commits are paused after Valkey may have lost data. Valkey may
// have forgotten commits whose writes are still in flight, and the pause lets those writes arrive
// or time out. The pause is longer when replicas are required, because the old primary keeps
// accepting commits for as long as it considers its replicas in sync.
func (s *Store) quietPeriod() time.Duration {
	if s.opts.MinReplicas > 0 {
		return s.opts.Bound + replicaLag
	}
	return s.opts.Bound
}

// acquire runs an acquisition script. After possible data loss, the script requires the lock's
// fencing token counter to be checked against the registry. acquire then reads the registry and
// retries.
func (s *Store) acquire(ctx context.Context, c call, id leaseclient.Identity) (*reply, error) {
	args, history, known := c.args, "", leaseclient.Registered{}
	c.args = func(l *layout, shard int) []string {
		highest := known.Highest()
		if s.reservesByClock() {
			// Read the highest token before calling args, which reads the ID of Valkey's current
			// history (the period since its last restart or failover). In this order, the token
			// can't come from a later period than that ID.
			highest = s.highestGranted(shard)
		}
		return append(append(args(l, shard), s.registryMode(), history, strconv.FormatUint(highest, 10)), known.Requests...)
	}
	for range maxRegistryChecks {
		a, err := s.do(ctx, c)
		if err != nil {
			return nil, err
		}
		switch a.code {
		case "unproved":
			entry, err := s.opts.Registry.Lookup(ctx, id)
			if err != nil {
				return nil, unavailable(c.op, fmt.Errorf("look up the key in the registry: %w", err))
			}
			history, known = a.first(), entry
		case "regressed":
			return nil, s.recheckCounter(ctx, c.op, id, known.Highest(), a.first())
		case "went_back":
			why := fmt.Errorf("%w: its memory has gone back by %s grants without a restart", ErrForgotten, a.first())
			return nil, s.recheck(ctx, c.op, mismatch{kind: "shard", lease: leaseclient.Ref{Identity: id}, cause: why})
		case "forgotten":
			return nil, &leaseclient.Error{
				Code: leaseclient.CodeOutcomeUnknown, Op: c.op,
				Detail: "a lease was granted for this request ID, but the lease store has lost it; retry with a new request ID",
			}
		default:
			a.registered = known.Highest()
			return a, nil
		}
	}
	return nil, unavailable(c.op, errRestarts)
}

// begin runs begin.lua. If the script requires the lease to be registered, begin registers it and
// retries. begin also waits out the pause that applies to new commits after Valkey may have lost
// data.
func (s *Store) begin(ctx context.Context, c call, ref leaseclient.Ref) (*reply, error) {
	// Waiting for the registry or for the pause after a restart can use up most of the deadline.
	// Allow a minimum time for the reply anyway, or the outcome would be unknown even though Valkey
	// is healthy.
	c.minTimeout = min(s.timeoutOf(c), lateGrace)
	awaitsHolder, backoff := false, retry.Backoff{First: 50 * time.Millisecond, Max: time.Second}
	for asked := 0; ; {
		a, err := s.do(ctx, c)
		if err != nil {
			return nil, err
		}
		switch v := a.reader(); a.code {
		case "unregistered":
			r := registration{ref: ref, history: v.text(), requestID: v.text(), shard: a.layout.shard(a.layout.shardOf(c))}
			exempt, past := v.text(), v.text()
			r.exempt, r.survivedRestart, r.awaitsHolder, r.format = exempt == "exempt", past == "survivor", past == "unvouched", v.count()
			if err := v.end(); err != nil {
				return nil, unavailable(c.op, err)
			}
			if awaitsHolder && r.awaitsHolder {
				if s.sleep(ctx, backoff.Next(), c.deadline) != nil {
					return nil, &leaseclient.Error{Code: leaseclient.CodeUnavailable, Op: c.op, Detail: errAwaitingHolderRenewal.Error()}
				}
				continue
			}
			if asked++; asked > maxRegistryChecks {
				return nil, unavailable(c.op, errRestarts)
			}
			err := s.register(ctx, c.op, r)
			awaitsHolder = errors.Is(err, errAwaitingHolderRenewal)
			if err != nil && !awaitsHolder {
				return nil, err
			}
		case "settling":
			pause := v.duration()
			if v.err != nil {
				return nil, unavailable(c.op, v.err)
			}
			if err := s.sleep(ctx, pause, c.deadline); err != nil {
				return nil, &leaseclient.Error{
					Code: leaseclient.CodeDeadlineExceeded, Op: c.op, Err: err,
					Detail: "the lease store has restarted; new writes are paused until the writes from before the restart " +
						"have arrived or timed out",
				}
			}
		default:
			return a, nil
		}
	}
}

// sleep waits for d, or until ctx is done. It returns an error immediately if the wait would run
// past deadline.
func (s *Store) sleep(ctx context.Context, d time.Duration, deadline time.Time) error {
	if !deadline.IsZero() && time.Until(deadline) < d {
		return context.DeadlineExceeded
	}
	retry.Sleep(ctx, d)
	return ctx.Err()
}
