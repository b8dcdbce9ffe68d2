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
	// maxRestartRetries bounds the retries of a call that finds a restarted server, or no reserved
	// token.
	maxRestartRetries = 6
	// maxRegistryChecks bounds how often one call asks the registry. A call asks again if the server
	// has restarted meanwhile.
	maxRegistryChecks = 3
	// maxRegistered bounds the leases whose registration is remembered; one that
	// is forgotten is registered once more.
	maxRegistered = 100_000
	// replicaLag is the most that a replica can lag and still count as in sync: the two
	// seconds that scripts allow, plus one because the server rounds down.
	replicaLag = 3 * time.Second
)

// errRestarts is the error of a call that has found too many changes of the server.
var errRestarts = errors.New("the lease store restarts all the time")

// registryMode returns the registry mode for scripts, which says how this client verifies a
// counter after the server may have lost data.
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

// quietPeriod is how long commits pause after the server may have lost data: until the effects of
// lost commits have arrived or were cut off. With replicas it is longer, because an old
// primary keeps accepting commits while it still counts its replicas as in sync.
func (s *Store) quietPeriod() time.Duration {
	if s.opts.MinReplicas > 0 {
		return s.opts.Bound + replicaLag
	}
	return s.opts.Bound
}

// acquire runs an acquisition script. If the script finds the lock's counter unverified,
// acquire reads the registry and retries.
func (s *Store) acquire(ctx context.Context, c call, id leaseclient.Identity) (*reply, error) {
	args, history, known := c.args, "", leaseclient.Registered{}
	c.args = func(l *layout, shard int) []string {
		highest := known.Highest()
		if s.reservesByClock() {
			highest = s.highestGranted(shard) // before args, which names a history that is no older than this token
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
				return nil, unavailable(c.op, fmt.Errorf("ask the registry: %w", err))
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
				Detail: "a lease was granted under this request id, and the lease store has forgotten it: acquire with a new one",
			}
		default:
			a.registered = known.Highest()
			return a, nil
		}
	}
	return nil, unavailable(c.op, errRestarts)
}

// begin runs begin.lua. It registers the lease and retries if the script demands that. It
// also waits out the pause after a possible loss of data.
func (s *Store) begin(ctx context.Context, c call, ref leaseclient.Ref) (*reply, error) {
	// Those waits may leave too little time for a reply. Wait for it anyway, or the outcome
	// would be unknown although the store is healthy.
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
					Detail: "the lease store has restarted; writes pause until those that it may have lost have arrived or timed out",
				}
			}
		default:
			return a, nil
		}
	}
}

// sleep sleeps for d. It fails at once if the deadline would pass first.
func (s *Store) sleep(ctx context.Context, d time.Duration, deadline time.Time) error {
	if !deadline.IsZero() && time.Until(deadline) < d {
		return context.DeadlineExceeded
	}
	retry.Sleep(ctx, d)
	return ctx.Err()
}
