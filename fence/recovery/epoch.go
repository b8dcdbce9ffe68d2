package recovery

import (
	"fmt"
	"slices"

	"github.com/starintel/fencerider/leaseclient"
)

// errLastEpoch refuses a recovery that needs an epoch after the last one.
var errLastEpoch = &leaseclient.InvalidError{
	Field: "epoch", Reason: fmt.Sprintf("the recovery needs a higher one, and %d is the last", leaseclient.MaxEpoch),
}

// readClock finds the range that the store's clock gives to a recovery without a registry, and warns if that range
// cannot be relied on.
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

// chooseEpoch returns the epoch with which the namespace opens, by the losses that are known so far.
func (r *recoveryRun) chooseEpoch() (uint64, error) {
	highest, clock := max(r.report.HighestToken, r.reserved), r.report.ClockToken
	clockSuffices := clock > 0 && r.report.HighestToken <= clock
	known := r.usedEpoch
	if highest > 0 && !clockSuffices {
		known = max(known, (highest-1)/epochTokens)
	}
	epoch := max(known, r.Epoch, r.report.EpochBefore)
	// An epoch above the clock is safe only in backups that have it. So it is not chosen without need.
	passesClock := clockSuffices && (known+1)*epochTokens > clock
	if r.NextEpoch || len(r.losses) > 0 && !passesClock {
		epoch = max(known+1, epoch)
	}
	if epoch > leaseclient.MaxEpoch {
		return 0, errLastEpoch
	}
	return epoch, nil
}
