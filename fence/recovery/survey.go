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

// counterBehind is the reason that a recovery reports for moving to the next epoch when a token
// counter was too low.
const counterBehind = "a fencing token counter was lower than a token that had already been used"

// survey reads the namespace marker of each shard, and records any data loss that the markers
// reveal. That includes losses that an earlier, interrupted recovery saved in them.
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
			r.recordLoss("an older Fencerider version started this recovery, and may have detected data loss")
		}
	}
	if r.Registry == nil {
		r.report.RegistryError = noRegistry
		r.recordLoss("there is no registry to show which fencing tokens were used")
	}
	r.readClock()
	r.report.Epoch, r.usedEpoch = r.report.EpochBefore, r.report.EpochBefore
	if first := r.markers[0]; halfOpen(r.markers) {
		r.usedEpoch = first.Epoch
	}
	return nil
}

// readMarkers determines how many shards the namespace has, and reads each shard's marker.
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
			return &leaseclient.InvalidError{
				Field: "shards", Reason: "the lease store has no record of this namespace, so the number of shards must be specified",
			}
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

// halfOpen reports whether an earlier recovery was interrupted after reopening some of the shards,
// and the lease store has lost no data since. The recovery can then reuse the epoch of the open
// shards instead of moving to another. The first shard is always reopened last.
func halfOpen(markers []leaseclient.ShardState) bool {
	first := markers[0]
	opened := func(st leaseclient.ShardState) bool { return st.State == "ready" }
	disturbed := func(st leaseclient.ShardState) bool {
		return st.Generation != first.Generation || st.State == "closed" || st.HistoryChanged || st.Changed != 0
	}
	return first.State == "recovering" && slices.ContainsFunc(markers, opened) && !slices.ContainsFunc(markers, disturbed)
}

// epochIsUnknown reports whether the namespace markers don't record an epoch and the operator
// hasn't specified one either.
func (r *recoveryRun) epochIsUnknown() bool {
	namesEpoch := func(st leaseclient.ShardState) bool {
		created := st.Lost == leaseclient.LostMarker || st.Lost == leaseclient.LostUnknown
		return st.Epoch > 0 || st.State != "absent" && st.State != "damaged" && !created
	}
	return r.Epoch == 0 && !slices.ContainsFunc(r.markers, namesEpoch)
}

// clockSkew is how far a shard's clock may lag behind the timestamp of the namespace's creation or
// last recovery. Some lag is tolerated because that timestamp may come from another server's clock.
const clockSkew = time.Second

// checkPreconditions returns an error if the recovery would be unable to finish. It runs before
// anything is changed, and in dry runs too.
func (r *recoveryRun) checkPreconditions(ctx context.Context) error {
	if r.Epoch > leaseclient.MaxEpoch {
		return &leaseclient.InvalidError{Field: "epoch", Reason: fmt.Sprintf("must be from 0 to %d", leaseclient.MaxEpoch)}
	}
	for _, st := range r.markers {
		if st.Shards != 0 && st.Shards != r.shards {
			return &leaseclient.InvalidError{
				Field:  "shards",
				Reason: fmt.Sprintf("shard %d records a shard count of %d, but another shard records %d", st.Shard, st.Shards, r.shards),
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
		// Tokens can't move to an epoch above this one, because it is the last. The recovery would
		// therefore fail if the registry or the documents revealed further data loss. Check for
		// that with a dry run before changing anything.
		dry := r.Options
		dry.DryRun, dry.Progress = true, nil
		_, err = Run(ctx, dry)
	}
	return err
}

// errStampFound is a sentinel that stops the document scan at the first valid stamp.
var errStampFound = errors.New("a stamp was found")

// checkTokenSources returns [ErrUsedTokensUnknown] if the epoch is unknown, and neither the
// registry nor the documents show which fencing tokens were used.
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
			return fmt.Errorf("read the stamps in CouchDB documents: %w", err)
		}
	}
	r.report.RegistryError = registryError
	return ErrUsedTokensUnknown
}

// checkRegistry returns an error if the registry can't be read, or has no tokens or reservations
// for the namespace.
func (r *recoveryRun) checkRegistry(ctx context.Context) error {
	if reserver, ok := r.Registry.(leaseclient.Reserver); ok {
		if ceilings, err := reserver.Ceilings(ctx); err != nil || len(ceilings) > 0 {
			return err
		}
	}
	entries, next, err := r.Registry.Page(ctx, "", 1)
	if err == nil && len(entries) == 0 && next == "" {
		return errors.New("the registry has no entries for this namespace")
	}
	return err
}
