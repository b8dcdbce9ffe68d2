package valkeystore

import (
	"context"
	"errors"
	"maps"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

func TestMarkerOfTheLatestFormatIsSealed(t *testing.T) {
	t.Parallel()
	w := newFormatRun(t, 1)
	// Earlier releases read only these fields. They take a marker with another version for damaged.
	want := func(when, shards, state string) {
		t.Helper()
		for shard := range 4 {
			if m := w.hash(t, w.keys.marker(shard)); m["version"] != "2" || m["shards"] != shards || m["state"] != state {
				t.Fatalf("%s: the marker of shard %d is %v", when, shard, m)
			}
		}
	}
	_, err := w.Init(t.Context(), InitOptions{Shards: 4})
	require.NoError(t, err)
	_, err = w.Upgrade(t.Context(), true)
	require.NoError(t, err)
	want("after init and a dry run", "4", "ready")

	const seal = "kept in format 3, which needs a later version of Fencerider"
	_, err = w.Upgrade(t.Context(), false)
	require.NoError(t, err)
	want("after the upgrade", "0", seal)
	if o := beginStep(1, 0, 3, true).do(t, w); o.code != "" || len(w.logged(t, w.lease.Identity)) != 3 {
		t.Errorf("a store that has found format 1 makes the entries %v of three commits: %+v", w.logged(t, w.lease.Identity), o)
	}
	r, err := w.StartRecovery(t.Context(), 4, 0)
	require.NoError(t, err)
	want("during a recovery", "0", seal)
	require.NoError(t, r.Finish(t.Context(), 0))
	want("after a recovery", "0", seal)

	w.raw(t, "HSET", w.keys.marker(0), "shards", "4")
	if err := w.Ready(t.Context()); !errors.Is(err, ErrCorrupt) {
		t.Errorf("a broken seal: %v", err)
	}
}

func TestMarkerOfFormat2HasTheSealOfItsReleases(t *testing.T) {
	t.Parallel()
	w := newFormatRun(t, 2)
	assert.Equal(t, "kept in format 2, which needs a later version of Fencerider", w.hash(t, w.keys.marker(0))["state"], "the seal")
}

func TestMarkerOfALaterFormatIsRefusedAndLeftAlone(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	const seal = "kept in format 4, which needs a later version of Fencerider"
	for shard := range 4 {
		f.raw(t, "HSET", f.keys.marker(shard), "format", "4", "state", seal)
	}
	before := f.hash(t, f.keys.marker(0))
	_, acquireErr := f.Acquire(t.Context(), acquireRequest(testIdentity("a"), "one"))
	_, initErr := f.Init(t.Context(), InitOptions{Shards: 4})
	_, recoverErr := f.StartRecovery(t.Context(), 4, 0)
	for name, err := range map[string]error{"acquire": acquireErr, "init": initErr, "recover": recoverErr} {
		assert.ErrorContains(t, err, seal, name)
	}
	assert.ErrorIs(t, initErr, ErrInitConflict)
	if now := f.hash(t, f.keys.marker(0)); !maps.Equal(now, before) {
		t.Errorf("the marker was %v and is %v", before, now)
	}
}

func TestUpgradeReportsHowManyEntriesOfTheRegistryItHasRead(t *testing.T) {
	t.Parallel()
	r := newRegistryFixture(t, 2)
	r.runOneJob(t, "a")
	r.runOneJob(t, "b")
	read := 0
	_, err := r.UpgradeWithProgress(t.Context(), false, func(entries int) { read = entries })
	require.NoError(t, err)
	assert.Equal(t, 2, read)
}

// Sidecars and doctor learn the format from a dry run of Upgrade.
func TestDryRunOfUpgradeNeedsNoRegistry(t *testing.T) {
	t.Parallel()
	r := newRegistryFixture(t, 2)
	s := openStore(t, r.opts.URL, func(o *Options) { o.Namespace, o.Registry = r.ns, unreadableRegistry{r.registry} })

	moved, err := s.Upgrade(t.Context(), true)
	require.NoError(t, err)
	assert.Equal(t, 1, moved)
}

// unreadableRegistry cannot list its entries.
type unreadableRegistry struct{ leaseclient.Registry }

// Page implements [leaseclient.Registry].
func (unreadableRegistry) Page(context.Context, string, int) ([]leaseclient.Registered, string, error) {
	return nil, "", errors.New("the registry is unreachable")
}

func TestInterruptedUpgradeClosesNothing(t *testing.T) {
	t.Parallel()
	r := &registryFixture{fixture: rawFixture(t, withRegistry(t))}
	_, err := r.Init(t.Context(), InitOptions{Shards: 2, Format: 2})
	require.NoError(t, err)
	_, history, err := r.upgradeShard(t.Context(), 1, "", "")
	require.NoError(t, err)
	_, _, err = r.upgradeShard(t.Context(), 1, history, "0")
	require.NoError(t, err)
	for _, shard := range []int{1, 0} {
		r.runOneJob(t, inShard(t, shard, 2, "a").TargetID)
	}
	moved, err := r.Upgrade(t.Context(), false)
	require.NoError(t, err)
	assert.Equal(t, 1, moved)
}
