package valkeystore

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

// TestPredecessorAcrossARestart decides whether a lost job may be repeated at once, or must wait as if
// somebody else had had its target.
func TestPredecessorAcrossARestart(t *testing.T) {
	t.Parallel()
	r, restart := restartable(t, 0)
	inHand, twice := r.acquireBrief(t, testIdentity("in-hand")).Lease, r.acquireBrief(t, testIdentity("twice")).Lease
	r.job(t, "done")
	api := r.acquire(t, testIdentity("api"), "one").Lease
	r.release(t, api)
	restore := r.backup(t)
	r.releaseBrief(t, twice, nil)
	r.job(t, "twice")
	r.job(t, "done")
	restore()
	restart()
	for _, l := range []leaseclient.Lease{inHand, twice} {
		request := releaseRequest(l)
		request.Brief = &leaseclient.BriefRelease{AcquiredBy: l.RequestID}
		_, err := r.Release(t.Context(), request)
		require.NoError(t, err)
	}
	for target, want := range map[string]string{"in-hand": inHand.LeaseID, "twice": "", "done": ""} {
		assert.Equal(t, want, r.acquireBrief(t, testIdentity(target)).Predecessor, "the predecessor of %s", target)
	}
	assert.Equal(t, api.LeaseID, r.acquire(t, api.Identity, "one").Predecessor, "the predecessor that the registry confirms")
}

func TestReleaseAdmitsNothingUnderALeaseThatHasComeBack(t *testing.T) {
	t.Parallel()
	r, restart := restartable(t, 0)
	l := r.acquireBrief(t, testIdentity("a")).Lease
	restore := r.backup(t)
	restart()
	r.raw(t, "HSET", r.keyOf("lease", "a"), "acquired_at", "1", "renewed_at", "1", "expires_at", "2")
	r.job(t, "a")
	restore()
	restart()
	r.releaseBrief(t, l, leaseclient.ErrNotIdle)
	wantCode(t, r.write(t, l), leaseclient.CodeLost)
}

// TestRegisteredJobThatComesBackStaysOver has the lease of a job that is registered, and a successor that need not be.
func TestRegisteredJobThatComesBackStaysOver(t *testing.T) {
	t.Parallel()
	for name, format := range map[string]int{"across an upgrade": 2, "while its lock ceases to be shared": 3} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r, restart := restartable(t, format)
			r.release(t, r.acquire(t, testIdentity("a"), "one").Lease)
			l := r.acquireBrief(t, testIdentity("a")).Lease
			_, err := r.Upgrade(t.Context(), false)
			require.NoError(t, err)
			require.NoError(t, r.write(t, l))
			r.raw(t, "DEL", r.keyOf("shared", "a"))
			restore := r.backup(t)
			r.releaseBrief(t, l, nil)
			r.job(t, "a")
			restore()
			restart()
			wantCode(t, r.write(t, l), leaseclient.CodeLost)
		})
	}
}

// ageHeld moves the holder's own record of a lease into the past, as if time had passed.
func (r *reserving) ageHeld(l leaseclient.Lease, by time.Duration) {
	r.held.mu.Lock()
	defer r.held.mu.Unlock()
	r.held.ends[l.LeaseID] -= by
}

// After a restart a job's lease commits only if its holder knows that the lease has never run out.
func TestJobThatOutlastsItsTTLKeepsItsLeaseAcrossARestart(t *testing.T) {
	t.Parallel()
	r, restart := restartable(t, 0)
	const ttl = 5 * time.Minute
	renewed := func(target string, after time.Duration) leaseclient.Lease {
		request := acquireRequest(testIdentity(target), "one")
		request.Brief, request.TTL = true, ttl
		a, err := r.Acquire(t.Context(), request)
		require.NoError(t, err)
		r.ageHeld(a.Lease, after)
		_, err = r.Renew(t.Context(), renewRequest(a.Lease))
		require.NoError(t, err)
		r.ageHeld(a.Lease, ttl*2/3)
		return a.Lease
	}
	inTime, late := renewed("in-time", ttl*2/3), renewed("late", ttl)
	restart()
	assert.NoError(t, r.write(t, inTime), "a lease that was renewed in time")
	wantCode(t, r.write(t, late), leaseclient.CodeLost)
}

// The holder does not know of the revocation, and the registry has missed it. Only the successor's entry in the
// registry can refuse the lease when it comes back.
func TestRevokedJobThatComesBackCannotWriteAfterItsSuccessor(t *testing.T) {
	t.Parallel()
	r, restart := restartable(t, 0)
	refusing := &refusingRegistry{Registry: r.registry}
	refusing.down.Store(true)
	admin := r.another(t, func(o *Options) { o.Registry = refusing })
	revoked := r.acquireBrief(t, testIdentity("a")).Lease
	restore := r.backup(t)
	_, err := admin.Invalidate(t.Context(), invalidateRequest(revoked, leaseclient.StateRevoked))
	wantCode(t, err, leaseclient.CodeOutcomeUnknown)
	r.another(t).job(t, "a")
	restore()
	restart()
	wantCode(t, r.write(t, revoked), leaseclient.CodeLost)
}

func TestInterruptedUpgradeClosesNothing(t *testing.T) {
	t.Parallel()
	r := &reserving{fixture: rawFixture(t, withRegistry(t))}
	_, err := r.Init(t.Context(), InitOptions{Shards: 2, Format: 2})
	require.NoError(t, err)
	_, history, err := r.upgradeShard(t.Context(), 1, "", "")
	require.NoError(t, err)
	_, _, err = r.upgradeShard(t.Context(), 1, history, "0")
	require.NoError(t, err)
	for _, shard := range []int{1, 0} {
		r.job(t, inShard(t, shard, 2, "a").TargetID)
	}
	moved, err := r.Upgrade(t.Context(), false)
	require.NoError(t, err)
	assert.Equal(t, 1, moved)
}

func TestNamespaceThatIsCreatedAgainWithOtherShardsRepeatsNoToken(t *testing.T) {
	t.Parallel()
	r, target := newReserving(t, 0), inShard(t, 1, 2, "a").TargetID
	last := r.job(t, target)
	for _, shards := range []int{2, 1} {
		keys, err := r.raw(t, "KEYS", "{"+r.ns+":*").AsStrSlice()
		require.NoError(t, err)
		r.raw(t, append([]string{"DEL"}, keys...)...)
		_, err = r.Init(t.Context(), InitOptions{Shards: shards})
		require.NoError(t, err)
		next := r.job(t, target)
		assert.Greater(t, next.Token, last.Token, "with %d shards", shards)
		last = next
	}
}
