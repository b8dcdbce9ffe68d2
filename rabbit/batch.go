package rabbit

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

// batch is a sequence of the worker's commands that are decided together.
type batch struct {
	// admissions[i] belongs to commands[i]. Commands beyond the last admission go into the next batch.
	commands   []command
	admissions []admission
	// resolved counts the commands whose leases are known. decision is the policy's decision for the next command.
	resolved int
	decision policy.Decision
	// leaseDeadline is the deadline until which the commands wait for leases that somebody else holds.
	leaseDeadline time.Time
	// presence is the name of the presence queue.
	presence string
	groups   []*group
	// completed counts the groups whose Begin has returned.
	completed int
	// retriesBegin is set when a refusal or the end of the connection could make a job run again, or lose a message without a
	// confirm.
	retriesBegin bool
	// deadline is when the batch stops retrying Begins that the store accepts too late.
	deadline time.Time
}

// group has the commands of a batch that need the same lease. They share one Begin.
type group struct {
	// indexes has the indexes of the commands in the batch. left counts those that were not executed yet.
	indexes []int
	left    int
	// canReleaseForAck is the result of [batch.canReleaseForAck], from before the batch's Begins have changed any admission.
	canReleaseForAck bool
	// cancel ends the Begin early; done is set when it has ended.
	cancel context.CancelFunc
	done   bool
	// withdrawn is set if the commits were cancelled before their deadline. They get another Begin when their turn comes.
	withdrawn bool
}

// mustNotWait reports whether the next publish must not wait for a lease that somebody else holds. That is so after the
// batch's deadline, and if earlier commands of the batch hold leases.
func (b *batch) mustNotWait() bool { return len(b.groups) > 0 || time.Now().After(b.leaseDeadline) }

// join adds a command to the group of its lease.
func (b *batch) join(i int) {
	adm := &b.admissions[i]
	n := slices.IndexFunc(b.groups, func(g *group) bool { return b.admissions[g.indexes[0]].ref == adm.ref })
	if n < 0 {
		n, b.groups = len(b.groups), append(b.groups, &group{})
	}
	g := b.groups[n]
	adm.group, g.indexes, g.left = g, append(g.indexes, i), g.left+1
}

// tightestDeadline returns the shortest time left to send among the accepted messages that were not executed yet. found is
// false if there is no such message.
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

// accept calls the gate for the commands at the given indexes, which share one lease. It changes only their admissions.
func (b *batch) accept(ctx context.Context, g *ledger, at []int) {
	out := b.admissions
	first := make(map[string]bool)
	fresh := make([]int, 0, len(at))
	commits := make([]leaseclient.Commit, 0, len(at))
	for _, i := range at {
		id := out[i].commit.ID
		if first[id] {
			// The batch has an earlier message with the same id.
			out[i].err = &leaseclient.Error{
				Code: leaseclient.CodeOutcomeUnknown, Op: "begin", RetryAfter: time.Second,
				Detail: "an earlier message with this id is still on its way",
			}
			continue
		}
		if out[i].repeatable {
			first[id] = true // the ids of all other messages are random
		}
		fresh = append(fresh, i)
		commits = append(commits, out[i].commit)
	}
	as, err := g.accept(ctx, out[at[0]].ref, b.presence, commits)
	if err != nil && len(fresh) > 1 && isReusedID(err) {
		// One reused message id must not fail the other messages, so each one gets its own Begin.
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

// isReusedID reports whether a Begin was refused because a commit id was used before.
func isReusedID(err error) bool {
	_, inFlight := errors.AsType[*leaseclient.InFlightError](err)
	return inFlight || leaseclient.CodeOf(err) == leaseclient.CodeIdempotencyConflict
}
