package valkeystore

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// End implements [leaseclient.CommitLog].
func (s *Store) End(ctx context.Context, lockKey, claimer string, outcomes []leaseclient.Ending) error {
	const op = "end"
	if len(outcomes) == 0 || len(outcomes) > MaxBatch {
		return &leaseclient.InvalidError{Field: "endings", Reason: fmt.Sprintf("must be from 1 to %d", MaxBatch)}
	}
	for _, e := range outcomes {
		if err := leaseclient.ValidateIdentifier("commit_id", e.ID); err != nil {
			return err
		}
		switch e.Outcome {
		case leaseclient.OutcomeConfirmed, leaseclient.OutcomeRefused, leaseclient.OutcomeCancelled, leaseclient.OutcomeQuarantined:
		case leaseclient.OutcomeUnknown:
			return &leaseclient.InvalidError{Field: "outcome", Reason: "a commit cannot be finished with an unknown outcome"}
		default:
			return &leaseclient.InvalidError{Field: "outcome", Reason: "is not a valid commit outcome"}
		}
	}
	if claimer == "" {
		var err error
		if outcomes, err = s.endBatched(ctx, lockKey, outcomes); err != nil || len(outcomes) == 0 {
			return err
		}
	}
	if args := receiptArgs(claimer, outcomes); args != nil {
		a, err := s.do(ctx, call{op: op, script: scripts.receipts, lockKey: lockKey, args: func(*layout, int) []string { return args }})
		if err != nil || a.code == "ended" {
			return err
		}
		if a.code != "differs" {
			return outcomeUnknown(op, fmt.Errorf("unexpected reply %q from a Valkey script", a.code))
		}
	}
	a, err := s.do(ctx, call{
		op: op, script: scripts.end, lockKey: lockKey,
		args: func(*layout, int) []string {
			args := []string{claimer, millis(outcomeRetention), strconv.Itoa(maxOutcomes), strconv.Itoa(len(outcomes))}
			for _, e := range outcomes {
				args = append(args, e.ID, string(e.Outcome), e.Attempt)
			}
			return args
		},
	})
	if err != nil {
		return err
	}
	switch a.code {
	case "ended":
		if len(a.rest) > 1 {
			return &leaseclient.Error{
				Code: leaseclient.CodeUnavailable, Op: op, RetryAfter: time.Second, Err: &leaseclient.SettlingError{IDs: a.rest[1:]},
			}
		}
		return nil
	case "lease_lost":
		return &leaseclient.Error{Code: leaseclient.CodeLost, Op: op, Detail: "this process's claim to settle the commit log has expired"}
	}
	return outcomeUnknown(op, fmt.Errorf("unexpected reply %q from a Valkey script", a.code))
}

// receipt is the parsed [leaseclient.BegunCommit].Receipt of an unbatched commit. The receipt's
// text is a copy of the commit's log entry.
type receipt struct {
	leaseclient.Ending
	seq, size uint64
	// position, times and digest are fields of the log entry that are copied into the commit's
	// outcome record.
	position, times, digest string
}

// parseReceipt parses the receipt in e. It returns false if the receipt is missing, is malformed,
// or belongs to a different attempt.
func parseReceipt(e leaseclient.Ending) (r receipt, ok bool) {
	p := strings.SplitN(e.Receipt, " ", 10)
	if len(p) < 10 || p[7] != cmp.Or(e.Attempt, noAttempt) {
		return r, false
	}
	seq, seqErr := strconv.ParseUint(p[1], 10, 64)
	size, sizeErr := strconv.ParseUint(p[6], 10, 64)
	return receipt{Ending: e, seq: seq, size: size, position: p[1], times: strings.Join(p[3:6], " "), digest: p[8]}, seqErr == nil && sizeErr == nil
}

// receiptArgs builds the arguments for scripts/receipts.lua. That script removes finished commits
// cheaply, by comparing each log entry with its receipt (the copy that Begin returned). receiptArgs
// returns nil if the slower end.lua is needed, which is so in these cases:
//
//   - claimer is set, so the caller took over the commits with Claim.
//   - A commit has no receipt.
//   - A commit is being quarantined.
func receiptArgs(claimer string, outcomes []leaseclient.Ending) []string {
	if claimer != "" {
		return nil
	}
	rs, size, recorded := make([]receipt, len(outcomes)), uint64(0), []string(nil)
	for i, e := range outcomes {
		var ok bool
		if rs[i], ok = parseReceipt(e); !ok || e.Outcome == leaseclient.OutcomeQuarantined {
			return nil
		}
		size += rs[i].size
	}
	slices.SortFunc(rs, func(a, b receipt) int { return cmp.Compare(a.seq, b.seq) })
	n := len(rs)
	args := make([]string, 5+3*n, 5+6*n)
	for i, r := range rs {
		args[5+i], args[5+n+i], args[5+2*n+i] = r.ID, r.Receipt, r.position
		if !r.Forget {
			recorded = append(recorded, r.ID, strings.Join([]string{string(r.Outcome), r.position, r.times, ""}, " "), " "+r.digest)
		}
	}
	copy(args, []string{millis(outcomeRetention), strconv.Itoa(maxOutcomes), strconv.FormatUint(size, 10), strconv.Itoa(n), strconv.Itoa(len(recorded) / 3)})
	return append(args, recorded...)
}

// piggybackArgs builds the script arguments that report finished commits as part of a Begin or a
// release, which saves a separate End call; see end_batches in scripts/lib/batch.lua. It returns
// nil if the outcomes have to be sent in a separate call.
func piggybackArgs(outcomes []leaseclient.Ending) []string {
	m := groupByBatch(outcomes)
	// Use a separate call if the store must remember any outcome for later lookups. Also use one
	// for a large number of unbatched commits, because receipts.lua handles them faster.
	if len(m.recorded) > 0 || len(m.rest) > maxPiggybacked {
		return nil
	}
	for _, e := range m.rest {
		if _, ok := parseReceipt(e); !ok || !e.Forget || markOf(e.Outcome) == 0 {
			return nil
		}
		m.batches = append(m.batches, e.ID, e.Receipt)
	}
	return m.batches
}

// maxPiggybacked limits how many outcomes of unbatched commits can be attached to a Begin or a
// release.
const maxPiggybacked = 16
