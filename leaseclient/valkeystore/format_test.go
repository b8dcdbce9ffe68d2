package valkeystore

import (
	"errors"
	"maps"
	"strings"
	"testing"
)

func TestMarkerOfFormat2IsSealed(t *testing.T) {
	t.Parallel()
	w := newTwin(t, 1)
	// Earlier releases read only these fields. They take a marker with another version for damaged.
	want := func(when, shards, state string) {
		t.Helper()
		for shard := range 4 {
			if m := w.hash(t, w.keys.marker(shard)); m["version"] != "2" || m["shards"] != shards || m["state"] != state {
				t.Fatalf("%s: the marker of shard %d is %v", when, shard, m)
			}
		}
	}
	if _, err := w.Init(t.Context(), InitOptions{Shards: 4}); err != nil {
		t.Fatal(err)
	}
	if _, err := w.Upgrade(t.Context(), true); err != nil {
		t.Fatal(err)
	}
	want("after init and a dry run", "4", "ready")

	const seal = "kept in format 2, which needs a later version of Fencerider"
	if _, err := w.Upgrade(t.Context(), false); err != nil {
		t.Fatal(err)
	}
	want("after the upgrade", "0", seal)
	if o := beginStep(1, 0, 3, true).do(t, w); o.code != "" || len(w.logged(t, w.lease.Identity)) != 3 {
		t.Errorf("a store that has found format 1 makes the entries %v of three commits: %+v", w.logged(t, w.lease.Identity), o)
	}
	r, err := w.StartRecovery(t.Context(), 4, 0)
	if err != nil {
		t.Fatal(err)
	}
	want("during a recovery", "0", seal)
	if err := r.Finish(t.Context(), 0); err != nil {
		t.Fatal(err)
	}
	want("after a recovery", "0", seal)

	w.raw(t, "HSET", w.keys.marker(0), "shards", "4")
	if err := w.Ready(t.Context()); !errors.Is(err, ErrCorrupt) {
		t.Errorf("a broken seal: %v", err)
	}
}

func TestMarkerOfALaterFormatIsRefusedAndLeftAlone(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	const seal = "kept in format 3, which needs a later version of Fencerider"
	for shard := range 4 {
		f.raw(t, "HSET", f.keys.marker(shard), "format", "3", "state", seal)
	}
	before := f.hash(t, f.keys.marker(0))
	_, acquireErr := f.Acquire(t.Context(), acquireRequest(testIdentity("a"), "one"))
	_, initErr := f.Init(t.Context(), InitOptions{Shards: 4})
	_, recoverErr := f.StartRecovery(t.Context(), 4, 0)
	for name, err := range map[string]error{"acquire": acquireErr, "init": initErr, "recover": recoverErr} {
		if err == nil || !strings.Contains(err.Error(), seal) {
			t.Errorf("%s: %v", name, err)
		}
	}
	if now := f.hash(t, f.keys.marker(0)); !maps.Equal(now, before) {
		t.Errorf("the marker was %v and is %v", before, now)
	}
}
