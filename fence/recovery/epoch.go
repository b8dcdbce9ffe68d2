package recovery

import (
	"fmt"
	"slices"

	"github.com/starintel/fencerider/leaseclient"
)

// errLastEpoch is returned when a recovery would need an epoch above [leaseclient.MaxEpoch].
var errLastEpoch = &leaseclient.InvalidError{
	Field: "epoch", Reason: fmt.Sprintf("the recovery needs a higher epoch, but %d is the maximum", leaseclient.MaxEpoch),
}

// readClock derives a starting point for new fencing tokens from the lease store's clock. It adds a
// warning to the report if the clock can't be relied on. It does nothing if there is a registry of
// used tokens, because the clock isn't used then.
func (r *recoveryRun) readClock() {
	if r.Registry != nil {
		return
	}
	r.report.ClockToken = r.markers[0].ClockToken
	for _, st := range r.markers {
		r.report.ClockToken = min(r.report.ClockToken, st.ClockToken)
	}
	behind := func(st leaseclient.ShardState) bool { return st.ClockToken <= st.Ceiling }
	switch {
	case r.report.ClockToken == 0:
		r.report.Warning = "this namespace's fencing tokens aren't based on the clock, so they could be reused: " +
			"if the lease store's data predates an earlier recovery, run recover with an --epoch higher than any used before"
	case slices.ContainsFunc(r.markers, behind):
		r.report.Warning = "the lease store's clock is behind its fencing tokens, so tokens could be reused: " +
			"if its data also predates an earlier restart, correct the clock and run recover again"
	}
}

// chooseEpoch returns the epoch in which the namespace should reopen, based on the data loss that
// has been detected so far.
func (r *recoveryRun) chooseEpoch() (uint64, error) {
	highest, clock := max(r.report.HighestToken, r.reserved), r.report.ClockToken
	clockSuffices := clock > 0 && r.report.HighestToken <= clock
	known := r.usedEpoch
	if highest > 0 && !clockSuffices {
		known = max(known, (highest-1)/epochTokens)
	}
	epoch := max(known, r.Epoch, r.report.EpochBefore)
	// An epoch is a range of 2^40 tokens. Unless it is necessary, don't move to an epoch whose
	// tokens are higher than the clock-based tokens. If an older backup were restored later, tokens
	// would continue from the clock, below tokens that were already granted.
	passesClock := clockSuffices && (known+1)*epochTokens > clock
	if r.NextEpoch || len(r.losses) > 0 && !passesClock {
		epoch = max(known+1, epoch)
	}
	if epoch > leaseclient.MaxEpoch {
		return 0, errLastEpoch
	}
	return epoch, nil
}
