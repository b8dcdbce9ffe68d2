package valkeystore

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// TestEveryStepOfALeaseMayFail has one request after the other go wrong, on its way to the
// server or on the way back, through the whole life of a lease at a server that has just
// started anew. Each call is repeated with its own request id until it is answered; nothing
// of that is done twice.
func TestEveryStepOfALeaseMayFail(t *testing.T) {
	t.Parallel()
	link, through := throughLink(t)
	f := newFixture(t, through, withRegistry(t), func(o *Options) { o.Bound = time.Millisecond })
	id := testIdentity("a")
	for _, lose := range []bool{false, true} {
		for step := 1; ; step++ {
			link.FailAt(step, lose)
			// A call that fails says that it was not done or that nobody knows.
			try := func(what string, do func() error) {
				t.Helper()
				var err error
				for range 3 {
					if err = do(); err == nil {
						return
					}
					if code := leaseclient.CodeOf(err); code != leaseclient.CodeUnavailable && code != leaseclient.CodeOutcomeUnknown {
						t.Fatalf("step %d, lost answer %v: %s: %v", step, lose, what, err)
					}
				}
				t.Fatalf("step %d, lost answer %v: %s does not get through: %v", step, lose, what, err)
			}
			for shard := range 4 {
				f.raw(t, "HSET", f.keys.marker(shard), "history", strings.Repeat("0", 40), "server", "")
			}
			before := f.counter(t, id)
			var a *leaseclient.Acquired
			req := acquireRequest(id, "one")
			try("acquire", func() (err error) { a, err = f.Acquire(t.Context(), req); return err })
			if a.Lease.Token != before+1 || f.counter(t, id) != before+1 {
				t.Errorf("step %d: token %d and counter %d after %d", step, a.Lease.Token, f.counter(t, id), before)
			}
			begin := leaseclient.BeginRequest{
				Ref: a.Lease.Ref(), Deadline: soon(), Attempt: leaseclient.NewID("attempt"),
				Commits: []leaseclient.Commit{{ID: leaseclient.NewID("commit"), Kind: leaseclient.KindPublish, Target: "e k", Effect: []byte("x")}},
			}
			var begun *leaseclient.Begun
			try("begin", func() (err error) { begun, err = f.Begin(t.Context(), begin); return err })
			var open int
			try("count", func() (err error) { open, err = f.InFlight(t.Context(), id, soon()); return err })
			if len(begun.Commits) != 1 || open != 1 {
				t.Errorf("step %d: %+v, and %d commits are open", step, begun, open)
			}
			try("renew", func() error { _, err := f.Renew(t.Context(), renewRequest(a.Lease)); return err })
			lock, commit := begin.Ref.LockKey, begin.Commits[0].ID
			try("end", func() error {
				return f.End(t.Context(), lock, "", []leaseclient.Ending{{ID: commit, Outcome: leaseclient.OutcomeQuarantined}})
			})
			try("count", func() (err error) { open, err = f.InFlight(t.Context(), id, soon()); return err })
			if open != 0 {
				t.Errorf("step %d: %d commits are open", step, open)
			}
			var aside []leaseclient.Entry
			try("quarantine", func() (err error) { aside, err = f.Quarantined(t.Context(), lock, commit); return err })
			if len(aside) != 1 || string(aside[0].Effect) != "x" {
				t.Errorf("step %d: set aside is %+v", step, aside)
			}
			try("take out of quarantine", func() error { _, err := f.Unquarantine(t.Context(), lock, commit); return err })
			try("prove", func() error { _, err := f.Prove(t.Context(), nil); return err })
			release := releaseRequest(a.Lease)
			try("release", func() error { _, err := f.Release(t.Context(), release); return err })
			if f.exists(t, f.key(t, "lease", id)) {
				t.Errorf("step %d: the record of a released lease is there", step)
			}
			var page *leaseclient.HistoryPage
			try("history", func() (err error) {
				page, err = f.History(t.Context(), leaseclient.HistoryRequest{Identity: id, Deadline: soon()})
				return err
			})
			ends := slices.DeleteFunc(slices.Clone(page.Entries), func(e leaseclient.Ended) bool { return e.Lease.LeaseID != a.Lease.LeaseID })
			if len(ends) != 1 || ends[0].Lease.State != leaseclient.StateReleased {
				t.Errorf("step %d: its history has %+v", step, ends)
			}
			if !link.Failed() {
				break // all steps had their turn
			}
		}
		link.FailAt(0, false)
	}
}
