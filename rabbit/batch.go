package rabbit

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

// batch is a sequence of worker commands that are checked against the policy and the gate together.
type batch struct {
	// admissions[i] is the result for commands[i]. If admissions is shorter than commands, the
	// remaining commands move to the next batch.
	commands   []command
	admissions []admission
	// resolved is the number of commands whose leases have been looked up. decision is the policy's
	// decision for the next command, commands[resolved].
	resolved int
	decision policy.Decision
	// leaseDeadline is when the commands stop waiting for leases that another owner holds.
	leaseDeadline time.Time
	// presence is the name of the connection's presence queue (see [presence]), which is recorded
	// in the batch's commits.
	presence string
	groups   []*group
	// completed counts the batch's Begin calls that have returned.
	completed int
	// retriesBegin is set if a call to the gate's Begin should be retried when it is slow or times
	// out. The alternative is to refuse the message or close the connection. The flag is set when
	// that could force a job to be retried, or could lose a message that was published without
	// confirms.
	retriesBegin bool
	// deadline limits the retries of late commits. A commit is late if the store accepts it with
	// too little time left to send the message. After deadline, such a message is refused.
	deadline time.Time
}

// group is the set of commands in a batch that need the same lease. They share one Begin call.
type group struct {
	// indexes lists the group's commands by their index in the batch. left is how many of them
	// haven't been executed yet.
	indexes []int
	left    int
	// canReleaseForAck caches the result of [batch.canReleaseForAck], which must be computed before
	// the batch's Begin calls start modifying the admissions.
	canReleaseForAck bool
	// cancel aborts the group's Begin call. done is set once the call has returned.
	cancel context.CancelFunc
	done   bool
	// withdrawn is set if the sidecar cancelled the group's accepted commits because they were
	// running out of time. The loop calls Begin again when it reaches the group's next command.
	withdrawn bool
}

// mustNotWait reports whether the next publish must fail immediately if another owner holds its
// lease. It returns true once leaseDeadline has passed, or if earlier commands in the batch already
// hold leases.
func (b *batch) mustNotWait() bool { return len(b.groups) > 0 || time.Now().After(b.leaseDeadline) }

// join adds command i to the group for its lease, creating the group if necessary.
func (b *batch) join(i int) {
	adm := &b.admissions[i]
	n := slices.IndexFunc(b.groups, func(g *group) bool { return b.admissions[g.indexes[0]].ref == adm.ref })
	if n < 0 {
		n, b.groups = len(b.groups), append(b.groups, &group{})
	}
	g := b.groups[n]
	adm.group, g.indexes, g.left = g, append(g.indexes, i), g.left+1
}

// tightestDeadline returns the time until the earliest send deadline among the batch's accepted
// messages that haven't been executed yet. found is false if there are no such messages.
func (b *batch) tightestDeadline() (least time.Duration, found bool) {
	for _, g := range b.groups {
		if !g.done || g.left == 0 || g.withdrawn {
			continue
		}
		for _, i := range g.indexes {
			if a := b.admissions[i].accepted; a != nil {
				_, prior := a.Prior()
				if left := a.Remaining(); !prior && (!found || left < least) {
					least, found = left, true
				}
			}
		}
	}
	return least, found
}

// accept submits the commands at the given indexes to the gate. They must all use the same lease.
// It stores the results in their admissions, and modifies nothing else in the batch.
func (b *batch) accept(ctx context.Context, g *ledger, at []int) {
	out := b.admissions
	first := make(map[string]bool)
	fresh := make([]int, 0, len(at))
	commits := make([]leaseclient.Commit, 0, len(at))
	for _, i := range at {
		id := out[i].commit.ID
		if first[id] {
			// An earlier message in this batch has the same commit ID, so refuse this duplicate.
			out[i].err = &leaseclient.Error{
				Code: leaseclient.CodeOutcomeUnknown, Op: "begin", RetryAfter: time.Second,
				Detail: "an earlier message with the same message ID is still being published; retry later",
			}
			continue
		}
		if out[i].repeatable {
			first[id] = true // other commit IDs are random, so can't collide
		}
		fresh = append(fresh, i)
		commits = append(commits, out[i].commit)
	}
	as, err := g.accept(ctx, out[at[0]].ref, b.presence, commits)
	if err != nil && len(fresh) > 1 && isReusedID(err) {
		// Retry each message with its own Begin call, so that one reused message ID doesn't make
		// the other messages fail.
		for _, i := range fresh {
			b.accept(ctx, g, []int{i})
		}
		return
	}
	for n, i := range fresh {
		if err != nil {
			out[i].err = err
		} else {
			out[i].accepted = as[n]
		}
	}
}

// isReusedID reports whether Begin failed because one of the commit IDs had been used before.
func isReusedID(err error) bool {
	_, inFlight := errors.AsType[*leaseclient.InFlightError](err)
	return inFlight || leaseclient.CodeOf(err) == leaseclient.CodeIdempotencyConflict
}
