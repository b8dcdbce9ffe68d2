package recovery

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// counterBehind is a reason for the next epoch.
const counterBehind = "a counter was behind what had been accepted"

// survey reads the markers, with the losses that an unfinished recovery has noted in them.
func (r *recoveryRun) survey(ctx context.Context) error {
	if err := r.readMarkers(ctx); err != nil {
		return err
	}
	for _, st := range r.markers {
		if st.Unproved {
			st.State, st.Why = "closed", "the lease store has restarted or failed over, and the registry is off"
		}
		r.reserved = max(r.reserved, st.Ceiling)
		r.report.Shards[st.State]++
		r.report.EpochBefore = max(r.report.EpochBefore, st.Epoch)
		switch {
		case st.State == "closed":
			r.report.Closed = st.Why
		case st.State == "absent" || st.State == "damaged":
			r.recordLoss("a namespace marker is " + st.State)
		case st.Lost == leaseclient.LostMarker:
			r.recordLoss("a namespace marker was absent or damaged")
		case st.Lost == leaseclient.LostCounter:
			r.recordLoss(counterBehind)
		case st.Lost == leaseclient.LostUnknown:
			r.recordLoss("an earlier release has begun this recovery, and may have found a loss")
		}
	}
	if r.Registry == nil {
		r.report.RegistryError = noRegistry
		r.recordLoss("there is no registry")
	}
	r.readClock()
	r.report.Epoch, r.usedEpoch = r.report.EpochBefore, r.report.EpochBefore
	if first := r.markers[0]; halfOpen(r.markers) {
		r.usedEpoch = first.Epoch
	}
	return nil
}

// readMarkers finds out how many shards the namespace has, and reads their markers.
func (r *recoveryRun) readMarkers(ctx context.Context) error {
	states, err := r.Store.Survey(ctx, max(r.Shards, 1))
	if err != nil {
		return fmt.Errorf("read the namespace markers: %w", err)
	}
	for _, st := range states {
		r.shards = max(r.shards, st.Shards)
	}
	if r.shards == 0 {
		r.shards = r.Shards
		if r.shards <= 0 {
			return &leaseclient.InvalidError{Field: "shards", Reason: "no marker of the namespace is left, so it must be told how many shards it is to have"}
		}
	}
	if len(states) < r.shards {
		if states, err = r.Store.Survey(ctx, r.shards); err != nil {
			return fmt.Errorf("read the namespace markers: %w", err)
		}
	}
	if len(states) < r.shards {
		return &leaseclient.InvalidError{Field: "shards", Reason: fmt.Sprintf("must be from 1 to %d", len(states))}
	}
	r.markers = states[:r.shards]
	return nil
}

// halfOpen reports whether a recovery was interrupted while it opened the shards, and the store has kept
// everything since. The epoch of the open shards then needs no successor. The first shard opens last.
func halfOpen(markers []leaseclient.ShardState) bool {
	first := markers[0]
	opened := func(st leaseclient.ShardState) bool { return st.State == "ready" }
	disturbed := func(st leaseclient.ShardState) bool {
		return st.Generation != first.Generation || st.State == "closed" || st.HistoryChanged || st.Changed != 0
	}
	return first.State == "recovering" && slices.ContainsFunc(markers, opened) && !slices.ContainsFunc(markers, disturbed)
}

// epochIsUnknown reports whether neither a marker nor the operator names an epoch.
func (r *recoveryRun) epochIsUnknown() bool {
	namesEpoch := func(st leaseclient.ShardState) bool {
		created := st.Lost == leaseclient.LostMarker || st.Lost == leaseclient.LostUnknown
		return st.Epoch > 0 || st.State != "absent" && st.State != "damaged" && !created
	}
	return r.Epoch == 0 && !slices.ContainsFunc(r.markers, namesEpoch)
}

// clockSkew is how far the clock of a shard may be behind the last generation, which another server may have dated.
const clockSkew = time.Second

// checkPreconditions returns why the recovery could not finish. It runs before the first change, also in a dry run.
func (r *recoveryRun) checkPreconditions(ctx context.Context) error {
	if r.Epoch > leaseclient.MaxEpoch {
		return &leaseclient.InvalidError{Field: "epoch", Reason: fmt.Sprintf("must be from 0 to %d", leaseclient.MaxEpoch)}
	}
	for _, st := range r.markers {
		if st.Shards != 0 && st.Shards != r.shards {
			return &leaseclient.InvalidError{
				Field: "shards", Reason: fmt.Sprintf("shard %d was created as one of %d, and another as one of %d", st.Shard, st.Shards, r.shards),
			}
		}
		generation, err := strconv.ParseInt(st.Generation, 10, 64)
		if behind := leaseclient.StoreTime(generation).Sub(st.Now); err == nil && behind > clockSkew {
			return fmt.Errorf("%w, by %v", ErrClockBehind, behind.Round(time.Second))
		}
	}
	if err := r.checkTokenSources(ctx); err != nil {
		return err
	}
	epoch, err := r.chooseEpoch()
	if epoch == leaseclient.MaxEpoch && !r.DryRun {
		// A loss that only the registry or the documents show would need a higher epoch. A dry run finds that loss.
		dry := r.Options
		dry.DryRun, dry.Progress = true, nil
		_, err = Run(ctx, dry)
	}
	return err
}

// errStampFound stops the search for a stamp.
var errStampFound = errors.New("a stamp was found")

// checkTokenSources returns [ErrUsedTokensUnknown] if nothing can tell the recovery which tokens were used.
func (r *recoveryRun) checkTokenSources(ctx context.Context) error {
	if !r.epochIsUnknown() {
		return nil
	}
	registryError := noRegistry
	if r.Registry != nil {
		err := r.checkRegistry(ctx)
		if err == nil || ctx.Err() != nil {
			return ctx.Err()
		}
		registryError = err.Error()
	}
	if r.Documents != nil {
		err := r.Documents(ctx, func(s Stamp) error {
			if s.valid() && s.Token > 0 {
				return errStampFound
			}
			return nil
		})
		if errors.Is(err, errStampFound) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("read the stamps of documents: %w", err)
		}
	}
	r.report.RegistryError = registryError
	return ErrUsedTokensUnknown
}

// checkRegistry returns an error if the registry cannot be read, or knows no token of the namespace.
func (r *recoveryRun) checkRegistry(ctx context.Context) error {
	if reserver, ok := r.Registry.(leaseclient.Reserver); ok {
		if ceilings, err := reserver.Ceilings(ctx); err != nil || len(ceilings) > 0 {
			return err
		}
	}
	entries, next, err := r.Registry.Page(ctx, "", 1)
	if err == nil && len(entries) == 0 && next == "" {
		return errors.New("it knows nothing of this namespace")
	}
	return err
}
