package recovery

import (
	"fmt"
	"slices"

	"github.com/starintel/fencerider/leaseclient"
)

// errLastEpoch is returned when a recovery would need an epoch above [leaseclient.MaxEpoch].
var errLastEpoch = &leaseclient.InvalidError{
	Field: "epoch", Reason: fmt.Sprintf("the recovery needs a higher one, and %d is the last", leaseclient.MaxEpoch),
}

// readClock determines where fencing tokens can continue according to the lease store's clock, and
// adds a warning to the report if the clock can't be relied on. It does nothing if there is a
// registry, because the clock isn't used then.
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
		r.report.Warning = "the tokens of this namespace do not come from the clock: " +
			"if the lease store is from before an earlier recovery, name an epoch that is higher than ever before"
	case slices.ContainsFunc(r.markers, behind):
		r.report.Warning = "the clock of the lease store is behind its fencing tokens: " +
			"if it is also from before an earlier restart, correct the clock and recover again"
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
	// Avoid moving to an epoch above the clock unless it is necessary. If a backup from before that
	// epoch were restored later, clock-based tokens would be lower than tokens already granted.
	passesClock := clockSuffices && (known+1)*epochTokens > clock
	if r.NextEpoch || len(r.losses) > 0 && !passesClock {
		epoch = max(known+1, epoch)
	}
	if epoch > leaseclient.MaxEpoch {
		return 0, errLastEpoch
	}
	return epoch, nil
}
