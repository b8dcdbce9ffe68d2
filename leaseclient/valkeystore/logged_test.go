package valkeystore

import (
	"testing"

	"github.com/starintel/fencerider/leaseclient"
)

// TestLogOfOneLockIsReadByItsKeyAlone: a stamp names its lock by a hash, and that is
// enough to find what is open, and whose it was, for as long as there is a counter.
func TestLogOfOneLockIsReadByItsKeyAlone(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	id := testIdentity("logged")
	if l, err := f.LoggedOf(t.Context(), id.LockKey()); err != nil || l.Total != 0 || l.Identity != (leaseclient.Identity{}) || l.LockKey != id.LockKey() {
		t.Errorf("a lock that never was: %+v %v", l, err)
	}
	l := f.acquire(t, id, "one").Lease
	f.begin(t, l, "a", "b")
	f.end(t, l, "", leaseclient.OutcomeConfirmed, "a")
	got, err := f.LoggedOf(t.Context(), id.LockKey())
	if err != nil || got.Total != 1 || len(got.Entries) != 1 || got.Identity != id {
		t.Fatalf("%+v %v", got, err)
	}
	if e := got.Entries[0]; e.ID != "commit_b" || e.Token != l.Token || e.LockKey != id.LockKey() || e.Effect != nil || e.Target != commit("b").Target {
		t.Errorf("%+v", e)
	}
	f.end(t, l, "", leaseclient.OutcomeRefused, "b")
	f.release(t, l)
	if got, err := f.LoggedOf(t.Context(), id.LockKey()); err != nil || got.Total != 0 || got.Identity != id {
		t.Errorf("%+v %v", got, err)
	}
	if _, err := f.LoggedOf(t.Context(), "nonsense"); leaseclient.CodeOf(err) != leaseclient.CodeInvalid {
		t.Errorf("%v", err)
	}
}
