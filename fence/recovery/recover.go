package recovery

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// epochTokens is the number of fencing tokens in one epoch.
const epochTokens = 1 << 40

// reservedFormat is the first storage format in which a namespace reserves its fencing tokens in
// the registry.
const reservedFormat = 3

// registryPageSize is the number of registry entries to read per request.
const registryPageSize = 500

// noRegistry is the value of [Report.RegistryError] for a deployment that has no registry.
const noRegistry = "no registry is configured"

// Stamp holds the lock key and fencing token that were read from a stored document's stamp.
type Stamp struct {
	LockKey string
	Token   uint64
	// Origin is set if the lock key and token come from the stamp's list of origins (the leases
	// that published the writing jobs), not from the write itself. New tokens must exceed these
	// too, or new results for the document would be refused as superseded.
	Origin bool
}

// valid reports whether the stamp has a well-formed lock key and a token that a lease store could
// have granted.
func (s Stamp) valid() bool {
	_, err := leaseclient.ParseLockKey(s.LockKey)
	return err == nil && s.Token <= leaseclient.MaxToken
}

// Options specifies the lease store to recover, and where to look up the fencing tokens that were
// already used.
type Options struct {
	Store leaseclient.Recoverer
	// Registry is the record of which fencing tokens were used. It is nil if the deployment has no
	// registry.
	Registry leaseclient.Registry
	// Documents, if set, calls f with the stamp of every document in the fenced databases. The
	// stamps show which tokens were used even if the registry is lost. Documents may be called more
	// than once, and must return any error that f returns.
	Documents func(ctx context.Context, f func(s Stamp) error) error
	// Shards is the number of shards in the namespace. It is needed only if all namespace markers,
	// which record that number, have been lost.
	Shards int
	// Epoch is the minimum epoch in which tokens continue. NextEpoch forces a move to the next
	// epoch even if no data loss is detected.
	Epoch     uint64
	NextEpoch bool
	// DryRun reports what a recovery would do, without changing anything.
	DryRun bool
	// Progress, if set, is called for each step of the recovery.
	Progress func(s Step)
	// Audit, if set, writes each step to the audit log. If it returns an error, the recovery stops,
	// so a recovery can neither start nor finish without being audited.
	Audit func(ctx context.Context, s Step) error
}

// Step describes the progress of a recovery, for progress output and the audit log.
type Step struct {
	// Name is one of "closing", "quiet", "raising", "raised", "scanning", "epoch" and "opened".
	Name string
	// Done is the number of registry entries or documents that the step has processed so far.
	Done int
	// Identity and Raised describe the lock whose counter was raised. They are set only for the
	// step "raised".
	Identity leaseclient.Identity
	Raised   leaseclient.Raised
	// Epoch and Generation are set in every step after the namespace has been closed.
	Epoch      uint64
	Generation string
}

// Report is the result of a recovery.
type Report struct {
	DryRun bool `json:"dry_run"`
	// Shards counts the shards by their state before the recovery.
	Shards map[string]int `json:"shards"`
	// Closed is the reason why the namespace was already closed before the recovery, or empty if it
	// wasn't.
	Closed string `json:"closed,omitempty"`
	// Registered is the number of identities in the registry. Raised is the number of token
	// counters that were too low and had to be raised. Forgotten is how many of those counters were
	// missing from the lease store altogether.
	Registered int `json:"registered"`
	Raised     int `json:"raised"`
	Forgotten  int `json:"forgotten"`
	// Damaged is the number of locks that were listed as corrupt, and Removed is the number of
	// lease records that were deleted to repair them. StillDamaged maps each lock that needs manual
	// repair to its error.
	Damaged      int               `json:"damaged"`
	Removed      int               `json:"removed"`
	StillDamaged map[string]string `json:"still_damaged,omitempty"`
	// Documents is the number of document stamps that were read. Unknown is the number of locks
	// that appear only in those stamps, and not in the lease store or the registry.
	Documents int `json:"documents"`
	Unknown   int `json:"unknown"`
	// HighestToken is the highest fencing token found in the lease store, the registry or the
	// documents.
	HighestToken uint64 `json:"highest_token"`
	// RegistryError explains why the registry couldn't be used to determine which tokens were used.
	RegistryError string `json:"registry_error,omitempty"`
	// ClockToken is the value above which fencing tokens continue, derived from the lease store's
	// clock. It is zero if the recovery doesn't use the clock. Warning describes the conditions
	// under which a recovery without a registry could reuse a token.
	ClockToken uint64 `json:"clock_token,omitempty"`
	Warning    string `json:"warning,omitempty"`
	// EpochBefore and Epoch are the epochs before and after the recovery. Why lists the reasons for
	// moving to a higher epoch.
	EpochBefore uint64        `json:"epoch_before"`
	Epoch       uint64        `json:"epoch"`
	Why         []string      `json:"why,omitempty"`
	Generation  string        `json:"generation,omitempty"`
	Took        time.Duration `json:"took_ns"`
}

// ErrUsedTokensUnknown is returned when there is no record of which fencing tokens were used, and
// the operator hasn't specified an epoch.
var ErrUsedTokensUnknown = errors.New("no record remains of which fencing tokens were used: specify an epoch higher than any used before")

// ErrClockBehind is returned when the lease store's clock is earlier than the creation or last
// recovery of the namespace. The namespace can't be reopened then, because new leases would be
// invalid immediately.
var ErrClockBehind = errors.New("the lease store's clock is behind the time when the namespace was created or last recovered")

// recoveryRun holds the state of a recovery in progress.
type recoveryRun struct {
	Options
	report *Report
	shards int
	rec    leaseclient.Recovery
	// losses describes each kind of data loss that has been detected.
	losses []string
	seen   map[string]bool
	// markers holds the state of each shard before the recovery. reserved is the highest reserved
	// token recorded in the lease store or the registry.
	markers  []leaseclient.ShardState
	reserved uint64
	// usedEpoch is the highest epoch (range of 2^40 tokens) that may contain tokens which the lease
	// store granted but no longer remembers.
	usedEpoch uint64
}

// Run recovers a namespace. If it fails after closing the namespace, the namespace remains closed,
// and calling Run again resumes the recovery.
func Run(ctx context.Context, o Options) (*Report, error) {
	start := time.Now()
	r := &recoveryRun{Options: o, report: &Report{DryRun: o.DryRun, Shards: make(map[string]int),
		StillDamaged: make(map[string]string)}, seen: make(map[string]bool)}
	err := r.run(ctx)
	r.report.Took = time.Since(start)
	return r.report, err
}

// run performs the steps of the recovery in order.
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

// reportStep passes a step to the Progress callback and, unless this is a dry run, writes it to the
// audit log.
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
		return fmt.Errorf("write the recovery step to the audit log: %w", err)
	}
	return nil
}

// recordLoss adds a description of data loss to r.losses, unless it is already listed.
func (r *recoveryRun) recordLoss(what string) {
	for _, w := range r.losses {
		if w == what {
			return
		}
	}
	r.losses = append(r.losses, what)
}

// close closes the namespace for the recovery, and waits for writes that are still in flight.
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
		return fmt.Errorf("wait for in-flight writes to finish: %w", err)
	}
	return nil
}

// raiseFromRegistry raises each lock's token counter to the highest token that the registry has
// recorded for that lock.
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
			r.recordLoss("the registry could not be read")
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
		// Either nothing has been written yet or the registry has lost its data too. There is no
		// way to tell, so assume data loss.
		r.recordLoss("the registry has no entries for this namespace")
	}
	return nil
}

// compareReservations compares the registry's token reservations with the lease store's, and
// records any data loss. A reservation is an upper bound on the tokens that a shard may grant. It
// returns the number of reservations in the registry.
//
// A store whose reservation is lower than the registry's doesn't need a new epoch, because its next
// reservation will be above all earlier ones. The exception is a store in an old format that
// doesn't reserve tokens.
func (r *recoveryRun) compareReservations(ctx context.Context) (int, error) {
	reserver, ok := r.Registry.(leaseclient.Reserver)
	if !ok {
		return 0, nil
	}
	ceilings, err := reserver.Ceilings(ctx)
	if err != nil {
		r.report.RegistryError = err.Error()
		r.recordLoss("the registry could not be read")
		return 0, ctx.Err()
	}
	for _, st := range r.markers {
		known := ceilings[leaseclient.Shard{Number: st.Shard, Of: r.shards}]
		if known < st.Ceiling {
			r.recordLoss("the registry has lost a fencing token reservation")
		}
		reservesNothing := st.Format > 0 && st.Format < reservedFormat
		if reservesNothing && known > st.Epoch*epochTokens {
			r.recordLoss("the lease store's data predates the upgrade of its storage format")
		}
	}
	for _, ceiling := range ceilings {
		r.reserved = max(r.reserved, ceiling)
	}
	return len(ceilings), nil
}

// raiseFromDocuments raises each lock's token counter to the highest token found for that lock in
// the documents' stamps.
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
		return fmt.Errorf("read the stamps in CouchDB documents: %w", err)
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

// raise raises the token counter of one lock to at least token, and updates the report. In a dry
// run, it only previews the change.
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
			// The store refuses all operations on a corrupt lock anyway, so it is safe to continue
			// with the other locks.
			r.report.StillDamaged[key] = err.Error()
			r.recordLoss("a lock's record in the lease store is damaged")
			return nil
		}
		return fmt.Errorf("raise a lock's fencing token counter: %w", err)
	}
	if was.Removed != "" {
		r.report.Removed++
	}
	behind := was.Was < token
	switch {
	case was.Unknown:
		if token > 0 {
			r.report.Unknown++
			r.recordLoss("some documents are stamped with locks that are missing from the lease store")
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

// open chooses the new epoch and reopens the namespace.
func (r *recoveryRun) open(ctx context.Context) error {
	// Don't rely on a registry that was only partly read, because the unread entries may contain
	// tokens of a later epoch.
	hasSource := r.report.RegistryError == "" || r.report.Documents > 0
	tokensAreKnown := hasSource && max(r.report.HighestToken, r.reserved) > 0
	if r.epochIsUnknown() && !tokensAreKnown {
		return ErrUsedTokensUnknown
	}
	if r.NextEpoch {
		r.recordLoss("a new epoch was requested with --next-epoch")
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
