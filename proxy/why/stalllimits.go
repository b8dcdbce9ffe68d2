package why

import (
	"fmt"

	"github.com/starintel/fencerider/proxy/roster"
	"github.com/starintel/fencerider/rabbit/dispatch"
)

// describeLimit returns a clause that says which limit a stalled sidecar has reached, and a sentence
// on how to avoid that limit. The sentence is empty if the limit can't be changed.
func describeLimit(s roster.Stall) (limit, remedy string) {
	n := s.LimitValue
	switch dispatch.LimitCode(s.Limit) {
	case dispatch.LimitLookPast:
		return fmt.Sprintf("it has reached the limit `look_past: %d`", n),
			"To let other keys pass a longer backlog, raise `look_past` in the queue's policy rule (docs/prefetch.md)."
	case dispatch.LimitLookAhead:
		return fmt.Sprintf("it has reached the limit `look_ahead: %d`", n),
			"To let other keys pass, raise `look_ahead` or `look_past` in the queue's policy rule (docs/prefetch.md)."
	case dispatch.LimitWaitingBytes:
		return fmt.Sprintf("their messages have reached the limit of %d MiB", n>>20), "Smaller messages let it hold more jobs."
	case dispatch.LimitMemoryBudget:
		return fmt.Sprintf("they have used up their share of its memory budget of %d MiB", n>>20), "More memory lets the sidecar hold more jobs."
	case dispatch.LimitDeliveryCount:
		return fmt.Sprintf("one of them has a delivery count of %d, so more jobs could end up at the queue's delivery limit", n), ""
	case dispatch.LimitSingleConsumer:
		return fmt.Sprintf("the worker is the queue's single active or exclusive consumer, and its prefetch of %d is full", n),
			"To let other keys pass a longer backlog, raise the worker's prefetch."
	case dispatch.LimitStaleAttempts:
		if n == 0 {
			return "a stale attempt blocks that key here, so the backlog is left to other replicas", "Restarting the worker unblocks the key."
		}
		return fmt.Sprintf("stale attempts block the limit of %d keys", n), "Restarting the worker unblocks all of them."
	case dispatch.LimitDelayedJobs:
		return fmt.Sprintf("more than %d of them are waiting for their countdown or ETA", n), ""
	default: // A newer sidecar may report other limits.
		return fmt.Sprintf("it has reached the limit %s (%d)", s.Limit, n), ""
	}
}
