package timelimit

import (
	"time"

	"github.com/starintel/fencerider/fence/policy"
)

// Settings holds the sidecar's settings that affect the timeout of every job.
type Settings struct {
	// Timeout is the job timeout. Setting is the name of the environment variable that configures
	// Timeout, for use in messages.
	Timeout time.Duration
	Setting string
	// HardLimit makes Timeout apply even to jobs whose policy rule sets yield_after.
	HardLimit bool
}

// RuleFor returns the timeouts of a job with the policy decision d. The scheduler, observe mode and
// `fencerider policy explain` all use it, so that they agree on when a job times out.
func (s Settings) RuleFor(d policy.Decision) Rule {
	return Rule{Timeout: s.Timeout, Setting: s.Setting, YieldAfter: d.YieldAfter, HardLimit: s.HardLimit}
}

// Rule configures the timeouts of a job's first attempt.
type Rule struct {
	// Timeout is how long the attempt may run. Setting is the name of the environment variable that
	// configures Timeout, for use in messages.
	Timeout time.Duration
	Setting string
	// YieldAfter is how long others may wait for the job's key before the attempt times out, or
	// zero for no such limit. If YieldAfter is set, Timeout is enforced only if HardLimit is also
	// set.
	YieldAfter time.Duration
	HardLimit  bool
}

// Hard reports whether an attempt times out at its deadline even if nobody is waiting for its key.
func (r Rule) Hard() bool { return r.YieldAfter == 0 || r.HardLimit }

// Shortest returns the shortest time after which a job's first attempt can time out.
func (r Rule) Shortest() time.Duration {
	switch {
	case r.YieldAfter == 0:
		return r.Timeout
	case r.HardLimit:
		return min(r.Timeout, r.YieldAfter)
	}
	return r.YieldAfter
}
