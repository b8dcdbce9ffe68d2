package recovery_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/recovery"
	"github.com/starintel/fencerider/leaseclient"
)

const tokensPerEpoch = 1 << 40

// deployment is a lease store, a registry and documents in memory. The store's counters are those of [fakeStores].
type deployment struct {
	fakeStores
	markers  []leaseclient.ShardState
	entries  []leaseclient.Registered
	ceilings map[leaseclient.Shard]uint64
	stamps   []recovery.Stamp
	// unreachable is the error of the registry.
	unreachable error
}

// newDeployment returns two open shards in epoch 3 that have lost nothing.
func newDeployment() *deployment {
	ready := leaseclient.ShardState{State: "ready", Shards: shards, Epoch: 3, Format: 3, Generation: "g"}
	d := &deployment{
		markers:  []leaseclient.ShardState{ready, ready},
		entries:  []leaseclient.Registered{{Identity: lock("sound"), Token: 7}},
		ceilings: map[leaseclient.Shard]uint64{},
	}
	d.markers[1].Shard = 1
	return d
}

// Survey implements [leaseclient.Recoverer].
func (d *deployment) Survey(_ context.Context, n int) ([]leaseclient.ShardState, error) {
	return d.markers[:n], nil
}

// Damaged implements [leaseclient.Recoverer].
func (*deployment) Damaged(context.Context, int) (map[string]string, error) {
	return map[string]string{}, nil
}

// Page implements [leaseclient.Registry].
func (d *deployment) Page(context.Context, string, int) ([]leaseclient.Registered, string, error) {
	return d.entries, "", d.unreachable
}

// reservations is the registry of a deployment, with its reservations.
type reservations struct {
	*deployment
	leaseclient.Reserver
}

// Ceilings implements [leaseclient.Reserver].
func (r reservations) Ceilings(context.Context) (map[leaseclient.Shard]uint64, error) {
	return r.ceilings, r.unreachable
}

func (d *deployment) run(ctx context.Context, progress func(recovery.Step)) (*recovery.Report, error) {
	documents := func(_ context.Context, f func(recovery.Stamp) error) error {
		for _, s := range d.stamps {
			if err := f(s); err != nil {
				return err
			}
		}
		return nil
	}
	return recovery.Run(ctx, recovery.Options{
		Store: d, Registry: reservations{deployment: d}, Documents: documents, Shards: shards, Progress: progress,
	})
}

// reserved gives the first shard a reservation in its marker, and one in the registry.
func (d *deployment) reserved(marker, registry uint64) {
	d.markers[0].Ceiling, d.ceilings[leaseclient.Shard{Of: shards}] = marker, registry
}

func (d *deployment) stamp(target string, token uint64) {
	d.stamps = append(d.stamps, recovery.Stamp{LockKey: lock(target).LockKey(), Token: token})
}

func TestEpochRisesOnlyIfTokensMayBeLost(t *testing.T) {
	t.Parallel()
	const first = 3 * tokensPerEpoch // the last token before epoch 3
	for name, tc := range map[string]struct {
		change func(d *deployment)
		epoch  uint64
	}{
		"nothing is lost":                       {func(*deployment) {}, 3},
		"the registry is empty":                 {func(d *deployment) { d.entries = nil }, 4},
		"the registry is unreachable":           {func(d *deployment) { d.unreachable = errStep }, 4},
		"the registry has only reservations":    {func(d *deployment) { d.entries = nil; d.reserved(first+9, first+9) }, 3},
		"the registry has an older reservation": {func(d *deployment) { d.reserved(first+9, first+8) }, 4},
		"the store has an older reservation":    {func(d *deployment) { d.reserved(first+8, first+9) }, 3},
		"format 2 has reserved in this epoch":   {func(d *deployment) { d.markers[0].Format = 2; d.reserved(0, first+1) }, 4},
		"format 2 has reserved before it":       {func(d *deployment) { d.markers[0].Format = 2; d.reserved(0, first) }, 3},
		"a stamp of an unknown lock":            {func(d *deployment) { d.stamp("documents", 1) }, 4},
		"a stamp without a token":               {func(d *deployment) { d.stamp("documents", 0) }, 3},
		"a stamp of a later epoch":              {func(d *deployment) { d.stamp("documents", 6*tokensPerEpoch+1) }, 7},
		"a stamp that no store has granted":     {func(d *deployment) { d.stamp("documents", leaseclient.MaxToken+1) }, 3},
	} {
		d := newDeployment()
		tc.change(d)
		report, err := d.run(t.Context(), nil)
		require.NoError(t, err, name)
		assert.Equal(t, tc.epoch, d.opened, "%s: the epoch, for %v", name, report.Why)
	}
}

// A recovery has opened the second shard in epoch 4, and was interrupted before the first. That shard may have granted
// tokens of epoch 4 since. They are safe only if the store has certainly kept them.
func TestInterruptedOpeningKeepsItsEpochOnlyIfTheStoreHasKeptEverything(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		change func(first, second *leaseclient.ShardState)
		epoch  uint64
	}{
		"nothing has happened since":      {func(_, _ *leaseclient.ShardState) {}, 4},
		"another recovery has begun":      {func(_, s *leaseclient.ShardState) { s.Generation = "later" }, 5},
		"a restart is not recorded yet":   {func(_, s *leaseclient.ShardState) { s.HistoryChanged = true }, 5},
		"a restart is recorded":           {func(_, s *leaseclient.ShardState) { s.Changed = 1 }, 5},
		"the open shard was closed":       {func(_, s *leaseclient.ShardState) { s.State = "closed" }, 5},
		"the open shard is in a recovery": {func(_, s *leaseclient.ShardState) { s.State = "recovering" }, 5},
		"the first shard is open, too":    {func(f, _ *leaseclient.ShardState) { f.State = "ready" }, 5},
	} {
		d := newDeployment()
		d.markers[0].State, d.markers[0].Lost, d.markers[1].Epoch = "recovering", leaseclient.LostCounter, 4
		tc.change(&d.markers[0], &d.markers[1])
		_, err := d.run(t.Context(), nil)
		require.NoError(t, err, name)
		assert.Equal(t, tc.epoch, d.opened, name)
	}
}

func TestRecoveryIsRefusedOnlyIfUsedTokensAreUnknown(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		change  func(d *deployment)
		refusal error
	}{
		"no record remains":               {func(*deployment) {}, recovery.ErrUsedTokensUnknown},
		"a recovery has created a marker": {func(d *deployment) { d.markers[1].State, d.markers[1].Lost = "recovering", leaseclient.LostMarker }, recovery.ErrUsedTokensUnknown},
		"a marker of epoch 0 is left":     {func(d *deployment) { d.markers[1].State = "ready" }, nil},
		"a corrupt marker has its epoch":  {func(d *deployment) { d.markers[1].State, d.markers[1].Epoch = "damaged", 2 }, nil},
		"a stamp is left":                 {func(d *deployment) { d.stamp("documents", 1) }, nil},
		"the registry is there and empty": {func(d *deployment) { d.unreachable = nil }, recovery.ErrUsedTokensUnknown},
		"a reservation is left":           {func(d *deployment) { d.unreachable, d.ceilings = nil, map[leaseclient.Shard]uint64{{Of: shards}: 9} }, nil},
	} {
		d := &deployment{markers: []leaseclient.ShardState{{State: "absent"}, {State: "absent", Shard: 1}}, unreachable: errStep}
		tc.change(d)
		_, err := d.run(t.Context(), nil)
		assert.ErrorIs(t, err, tc.refusal, name)
		if tc.refusal == nil {
			assert.Equal(t, d.markers[1].Epoch+1, d.opened, "%s: the epoch", name)
		}
	}
}

func TestProgressReportsEachChangedLockAndLongScan(t *testing.T) {
	t.Parallel()
	d := newDeployment()
	for _, target := range []string{"forgotten", "edited"} {
		d.entries = append(d.entries, leaseclient.Registered{Identity: lock(target), Token: 1})
	}
	for range 25_000 {
		d.stamp("sound", 7)
	}
	var changed []string
	var scanned []int
	_, err := d.run(t.Context(), func(s recovery.Step) {
		switch s.Name {
		case "raised":
			changed = append(changed, s.Identity.TargetID)
		case "scanning":
			scanned = append(scanned, s.Done)
		}
	})
	require.NoError(t, err)
	assert.Equal(t, []string{"forgotten", "edited"}, changed, "the locks that were raised or repaired")
	assert.Equal(t, []int{10_000, 20_000, 25_000}, scanned, "the progress of the scan")
}

func TestRecoveryWithoutARegistryLeavesTheEpochBelowTheClock(t *testing.T) {
	t.Parallel()
	const clock = 100*tokensPerEpoch + 5
	for name, tc := range map[string]struct {
		before, ceiling, clock uint64
		epoch                  uint64
		warning                string
	}{
		"tokens have come from the clock": {3, clock - 1, clock, 4, ""},
		"the epoch has reached the clock": {100, clock - 1, clock, 100, ""},
		"the clock is behind":             {3, clock + 1, clock, 4, "is behind its fencing tokens"},
		"the clock gives no range":        {3, 0, 0, 4, "aren't based on the clock"},
	} {
		d := newDeployment()
		for i := range d.markers {
			d.markers[i].Epoch, d.markers[i].Ceiling, d.markers[i].ClockToken = tc.before, tc.ceiling, tc.clock
		}
		report, err := recovery.Run(t.Context(), recovery.Options{Store: d, Shards: shards})
		require.NoError(t, err, name)
		assert.Equal(t, tc.epoch, d.opened, name)
		assert.Equal(t, tc.warning == "", report.Warning == "", "%s: %q", name, report.Warning)
		assert.Contains(t, report.Warning, tc.warning, name)
	}
}

func TestRecoveryThatCannotFinishDoesNotBegin(t *testing.T) {
	t.Parallel()
	for refusal, change := range map[string]func(d *deployment, o *recovery.Options){
		"must be from 0 to 8191": func(_ *deployment, o *recovery.Options) { o.Epoch = leaseclient.MaxEpoch + 1 },
		"8191 is the maximum":    func(d *deployment, o *recovery.Options) { d.markers[0].Epoch, o.NextEpoch = leaseclient.MaxEpoch, true },
		"needs a higher epoch":   func(d *deployment, _ *recovery.Options) { d.markers[0].Epoch, d.entries = leaseclient.MaxEpoch, nil },
		"no record remains": func(d *deployment, o *recovery.Options) {
			d.markers, d.entries, o.Documents = []leaseclient.ShardState{{State: "absent"}, {State: "absent", Shard: 1}}, nil, noStamps
		},
		"a shard count of 1": func(d *deployment, _ *recovery.Options) { d.markers[0].Shards = 1 },
		"is behind the time": func(d *deployment, _ *recovery.Options) { d.markers[1].Generation, d.markers[1].Now = "90000", 30_000 },
	} {
		for _, dry := range []bool{true, false} {
			d := newDeployment()
			o := recovery.Options{Store: d, Registry: d, Shards: shards, DryRun: dry}
			change(d, &o)
			_, err := recovery.Run(t.Context(), o)
			assert.ErrorContains(t, err, refusal, "dry run: %v", dry)
			assert.NotContains(t, d.calls, "close", refusal)
		}
	}
}
