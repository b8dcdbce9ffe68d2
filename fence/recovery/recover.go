package recovery

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// epochTokens is how many fencing tokens an epoch has.
const epochTokens = 1 << 40

// reservedFormat is the first format of a namespace that reserves tokens.
const reservedFormat = 3

// registryPageSize is how many entries of the registry are read at once.
const registryPageSize = 500

// noRegistry is the error of a deployment without a registry, in the report.
const noRegistry = "there is none"

// Stamp is the lock key and the token from a document's stamp.
type Stamp struct {
	LockKey string
	Token   uint64
	// Origin is set for an origin that the stamp lists. New tokens must exceed it, or the document would refuse new results.
	Origin bool
}

// valid reports whether a lease store can have granted the stamp.
func (s Stamp) valid() bool {
	_, err := leaseclient.ParseLockKey(s.LockKey)
	return err == nil && s.Token <= leaseclient.MaxToken
}

// Options name the store to recover, and the sources of its tokens.
type Options struct {
	Store leaseclient.Recoverer
	// Registry is the proof; nil where there is none.
	Registry leaseclient.Registry
	// Documents, when set, calls f for the stamp of every document of the fenced
	// databases: the proof where the registry is gone. It can be called more than once, and returns the error of f.
	Documents func(ctx context.Context, f func(s Stamp) error) error
	// Shards is how many shards the namespace has. It is needed only where no
	// marker is left to tell.
	Shards int
	// Epoch is the least epoch to go on from, NextEpoch asks for the next one
	// whatever the proof says.
	Epoch     uint64
	NextEpoch bool
	// DryRun changes nothing, and reports the result that a recovery would have.
	DryRun bool
	// Progress, if set, is called as the steps advance.
	Progress func(s Step)
	// Audit, if set, records the steps. The recovery neither starts nor finishes
	// if it fails.
	Audit func(ctx context.Context, s Step) error
}

// Step is one step of a recovery.
type Step struct {
	// Name is closing, quiet, raising, raised, scanning, epoch or opened.
	Name string
	// Done counts the items that the step has finished so far.
	Done int
	// Identity and Raised are set for raised.
	Identity leaseclient.Identity
	Raised   leaseclient.Raised
	// Epoch and Generation are set from closing on.
	Epoch      uint64
	Generation string
}

// Report is the result of a recovery.
type Report struct {
	DryRun bool `json:"dry_run"`
	// Shards counts shards by the state in which they were found.
	Shards map[string]int `json:"shards"`
	// Closed says why the namespace was closed, where it was.
	Closed string `json:"closed,omitempty"`
	// Registered counts the identities of the registry; Raised those whose
	// counter was behind it, Forgotten those among them that the store did not
	// know at all.
	Registered int `json:"registered"`
	Raised     int `json:"raised"`
	Forgotten  int `json:"forgotten"`
	// Damaged counts the locks that were listed as corrupt, and Removed the
	// lease records that were deleted for that. StillDamaged is for the locks
	// that need an operator.
	Damaged      int               `json:"damaged"`
	Removed      int               `json:"removed"`
	StillDamaged map[string]string `json:"still_damaged,omitempty"`
	// Documents counts stamps that were read, Unknown the locks that only they
	// know.
	Documents int `json:"documents"`
	Unknown   int `json:"unknown"`
	// HighestToken is the highest token that anything knows.
	HighestToken uint64 `json:"highest_token"`
	// RegistryError says why the registry was no proof.
	RegistryError string `json:"registry_error,omitempty"`
	// ClockToken is the start of the range that the store's clock gives; zero if the recovery does not use the clock.
	// Warning says when a recovery without a registry can repeat a token.
	ClockToken uint64 `json:"clock_token,omitempty"`
	Warning    string `json:"warning,omitempty"`
	// EpochBefore and Epoch are the old and the new epoch. Why is the reason for
	// a higher one.
	EpochBefore uint64        `json:"epoch_before"`
	Epoch       uint64        `json:"epoch"`
	Why         []string      `json:"why,omitempty"`
	Generation  string        `json:"generation,omitempty"`
	Took        time.Duration `json:"took_ns"`
}

// ErrUsedTokensUnknown is returned when nothing tells which tokens were used, and no epoch
// is named.
var ErrUsedTokensUnknown = errors.New("nothing is left that tells which fencing tokens were used: name an epoch that is higher than ever before")

// ErrClockBehind is returned while the namespace could not open, because its leases would be void at once.
var ErrClockBehind = errors.New("the clock of the lease store is behind the creation or the last recovery of the namespace")

// recoveryRun is one recovery under way.
type recoveryRun struct {
	Options
	report *Report
	shards int
	rec    leaseclient.Recovery
	// losses says that the store has forgotten something, for a reason each.
	losses []string
	seen   map[string]bool
	// markers are the shards as they were found. reserved is the highest reserved token that the store or the registry knows.
	markers  []leaseclient.ShardState
	reserved uint64
	// usedEpoch is the highest epoch whose tokens the store may have forgotten.
	usedEpoch uint64
}

// Run recovers a namespace. With an error the namespace stays closed, unless
// nothing was begun; running it again goes on.
func Run(ctx context.Context, o Options) (*Report, error) {
	start := time.Now()
	r := &recoveryRun{Options: o, report: &Report{DryRun: o.DryRun, Shards: make(map[string]int), StillDamaged: make(map[string]string)}, seen: make(map[string]bool)}
	err := r.run(ctx)
	r.report.Took = time.Since(start)
	return r.report, err
}

// run takes the steps.
func (r *recoveryRun) run(ctx context.Context) error {
	if err := r.survey(ctx); err != nil {
		return err
	}
	if err := r.checkPreconditions(ctx); err != nil {
		return err
	}
	damaged, err := r.Store.Damaged(ctx, r.shards)
	if err != nil {
		return fmt.Errorf("list damaged locks: %w", err)
	}
	r.report.Damaged = len(damaged)
	if err := r.close(ctx); err != nil {
		return err
	}
	if err := r.raiseFromRegistry(ctx); err != nil {
		return err
	}
	if err := r.raiseFromDocuments(ctx); err != nil {
		return err
	}
	for key, what := range damaged {
		if _, err := leaseclient.ParseLockKey(key); err != nil {
			r.report.StillDamaged[key] = what
		} else if !r.seen[key] {
			if err := r.raise(ctx, key, leaseclient.Identity{}, 0); err != nil {
				return err
			}
		}
	}
	return r.open(ctx)
}

// reportStep reports a step that was done, and adds it to the report.
func (r *recoveryRun) reportStep(ctx context.Context, s Step) error {
	if r.rec != nil {
		s.Epoch, s.Generation = r.report.Epoch, r.rec.Generation()
	}
	if r.Progress != nil {
		r.Progress(s)
	}
	if r.Audit == nil || r.DryRun {
		return nil
	}
	if err := r.Audit(ctx, s); err != nil {
		return fmt.Errorf("record the recovery in the audit: %w", err)
	}
	return nil
}

// recordLoss records a kind of loss in the store, once.
func (r *recoveryRun) recordLoss(what string) {
	for _, w := range r.losses {
		if w == what {
			return
		}
	}
	r.losses = append(r.losses, what)
}

// close starts the recovery and waits for the effects in flight.
func (r *recoveryRun) close(ctx context.Context) error {
	if r.DryRun {
		return nil
	}
	var err error
	if err := r.reportStep(ctx, Step{Name: "closing"}); err != nil {
		return err
	}
	start := r.Store.StartRecovery
	if store, ok := r.Store.(leaseclient.ClockRecoverer); ok && r.Registry == nil {
		start = store.StartRecoveryByClock
	}
	if r.rec, err = start(ctx, r.shards, r.report.EpochBefore); err != nil {
		return fmt.Errorf("close the namespace: %w", err)
	}
	r.report.Generation = r.rec.Generation()
	if err := r.reportStep(ctx, Step{Name: "quiet"}); err != nil {
		return err
	}
	if err := r.rec.Quiet(ctx); err != nil {
		return fmt.Errorf("wait for what is under way: %w", err)
	}
	return nil
}

// raiseFromRegistry raises every counter to the registry's token.
func (r *recoveryRun) raiseFromRegistry(ctx context.Context) error {
	if r.Registry == nil {
		return nil
	}
	for after := ""; ; {
		entries, next, err := r.Registry.Page(ctx, after, registryPageSize)
		if err != nil {
			if ctx.Err() != nil {
				return ctx.Err()
			}
			r.report.RegistryError = err.Error()
			r.recordLoss("the registry cannot be read")
			return nil
		}
		for _, e := range entries {
			r.report.Registered++
			if err := r.raise(ctx, e.Identity.LockKey(), e.Identity, e.Highest()); err != nil {
				return err
			}
		}
		if err := r.reportStep(ctx, Step{Name: "raising", Done: r.report.Registered}); err != nil {
			return err
		}
		if after = next; after == "" {
			break
		}
	}
	reservations, err := r.compareReservations(ctx)
	if err != nil {
		return err
	}
	if r.report.Registered == 0 && reservations == 0 {
		// Nobody has committed yet, or it is gone itself; that cannot be told apart.
		r.recordLoss("the registry knows nothing of this namespace")
	}
	return nil
}

// compareReservations compares the reservations of the registry with those of the store, and counts them. A store
// that is behind needs no new epoch, since its next reservation lies above all others, unless its format reserves nothing.
func (r *recoveryRun) compareReservations(ctx context.Context) (int, error) {
	reserver, ok := r.Registry.(leaseclient.Reserver)
	if !ok {
		return 0, nil
	}
	ceilings, err := reserver.Ceilings(ctx)
	if err != nil {
		r.report.RegistryError = err.Error()
		r.recordLoss("the registry cannot be read")
		return 0, ctx.Err()
	}
	for _, st := range r.markers {
		known := ceilings[leaseclient.Shard{Number: st.Shard, Of: r.shards}]
		if known < st.Ceiling {
			r.recordLoss("the registry has lost a reservation of tokens")
		}
		reservesNothing := st.Format > 0 && st.Format < reservedFormat
		if reservesNothing && known > st.Epoch*epochTokens {
			r.recordLoss("the lease store is from before its upgrade")
		}
	}
	for _, ceiling := range ceilings {
		r.reserved = max(r.reserved, ceiling)
	}
	return len(ceilings), nil
}

// raiseFromDocuments raises every counter to the highest token in the documents' stamps.
func (r *recoveryRun) raiseFromDocuments(ctx context.Context) error {
	if r.Documents == nil {
		return nil
	}
	highest := make(map[string]uint64)
	err := r.Documents(ctx, func(s Stamp) error {
		if !s.valid() {
			return nil
		}
		highest[s.LockKey] = max(highest[s.LockKey], s.Token)
		if s.Origin {
			return nil
		}
		r.report.Documents++
		if r.report.Documents%10_000 == 0 {
			return r.reportStep(ctx, Step{Name: "scanning", Done: r.report.Documents})
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("read the stamps of documents: %w", err)
	}
	if err := r.reportStep(ctx, Step{Name: "scanning", Done: r.report.Documents}); err != nil {
		return err
	}
	for key, token := range highest {
		if err := r.raise(ctx, key, leaseclient.Identity{}, token); err != nil {
			return err
		}
	}
	return nil
}

// raise raises one counter.
func (r *recoveryRun) raise(ctx context.Context, key string, id leaseclient.Identity, token uint64) error {
	var was leaseclient.Raised
	var err error
	if r.DryRun {
		was, err = r.Store.Preview(ctx, r.shards, key, id, token)
	} else {
		was, err = r.rec.Raise(ctx, key, id, token)
	}
	r.seen[key] = true
	r.report.HighestToken = max(r.report.HighestToken, token, was.Token)
	if err != nil {
		if errors.Is(err, leaseclient.ErrDamaged) {
			// A corrupt lock stays refused by itself, so the recovery goes on with the others.
			r.report.StillDamaged[key] = err.Error()
			r.recordLoss("a lock is damaged")
			return nil
		}
		return fmt.Errorf("raise a counter: %w", err)
	}
	if was.Removed != "" {
		r.report.Removed++
	}
	behind := was.Was < token
	switch {
	case was.Unknown:
		if token > 0 {
			r.report.Unknown++
			r.recordLoss("documents carry stamps of locks that the store does not know")
		}
	case behind:
		r.report.Raised++
		if was.Was == 0 {
			r.report.Forgotten++
		}
		r.recordLoss(counterBehind)
	}
	if !behind && was.Removed == "" {
		return nil
	}
	return r.reportStep(ctx, Step{Name: "raised", Identity: id, Raised: was})
}

// open chooses the epoch and opens the namespace.
func (r *recoveryRun) open(ctx context.Context) error {
	// A part of the registry is no proof, because the rest may know a later epoch.
	hasSource := r.report.RegistryError == "" || r.report.Documents > 0
	tokensAreKnown := hasSource && max(r.report.HighestToken, r.reserved) > 0
	if r.epochIsUnknown() && !tokensAreKnown {
		return ErrUsedTokensUnknown
	}
	if r.NextEpoch {
		r.recordLoss("it was asked for")
	}
	epoch, err := r.chooseEpoch()
	if err != nil {
		return err
	}
	r.report.Epoch, r.report.Why = epoch, r.losses
	if r.DryRun {
		return nil
	}
	if err := r.reportStep(ctx, Step{Name: "epoch"}); err != nil {
		return err
	}
	if err := r.rec.Finish(ctx, r.report.Epoch); err != nil {
		return fmt.Errorf("open the namespace: %w", err)
	}
	return r.reportStep(ctx, Step{Name: "opened"})
}
