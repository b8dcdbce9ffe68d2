package recovery_test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/recovery"
	"github.com/starintel/fencerider/leaseclient"
)

// job acquires a brief lease, which the registry does not hear of.
func (n *namespace) job(name string) leaseclient.Lease {
	n.t.Helper()
	request := n.request(name)
	request.Brief = true
	a, err := n.store.Acquire(n.t.Context(), request)
	require.NoError(n.t, err, "acquire %s", name)
	return a.Lease
}

// release releases a lease.
func (n *namespace) release(l leaseclient.Lease) {
	n.t.Helper()
	_, err := n.store.Release(n.t.Context(), leaseclient.ReleaseRequest{
		Call: n.request("any").Call, Identity: l.Identity, LeaseID: l.LeaseID, PrincipalID: l.PrincipalID, InstanceID: l.InstanceID,
		Token: l.Token, Brief: &leaseclient.BriefRelease{AcquiredBy: l.RequestID},
	})
	require.NoError(n.t, err, "the release")
}

// recovers runs a recovery.
func (n *namespace) recovers() *recovery.Report {
	n.t.Helper()
	report, err := recovery.Run(n.t.Context(), recovery.Options{Store: n.store, Registry: n.registry, Shards: shards})
	require.NoError(n.t, err, "the recovery")
	return report
}

// TestRecoveryStaysAboveTheTokensOfJobs has leases that only the reservations tell of.
func TestRecoveryStaysAboveTheTokensOfJobs(t *testing.T) {
	t.Parallel()
	none := func(leaseclient.Reservation) (leaseclient.Reservation, error) { return leaseclient.Reservation{}, nil }
	older := func(r leaseclient.Reservation) (leaseclient.Reservation, error) {
		r.Ceiling /= 2
		return r, nil
	}
	for name, tc := range map[string]struct {
		lose  func(t *testing.T, n *namespace)
		epoch uint64
	}{
		"nothing is lost": {func(*testing.T, *namespace) {}, 0},
		"the store is lost": {func(t *testing.T, n *namespace) {
			keys, err := n.admin.Do(t.Context(), n.admin.B().Keys().Pattern("{"+n.name+":*").Build()).AsStrSlice()
			require.NoError(t, err)
			for _, key := range keys {
				require.NoError(t, n.admin.Do(t.Context(), n.admin.B().Del().Key(key).Build()).Error())
			}
		}, 1},
		"the reservations are lost": {func(t *testing.T, n *namespace) {
			n.acquire("other")
			for shard := range shards {
				require.NoError(t, n.registry.Reserve(t.Context(), leaseclient.Shard{Number: shard, Of: shards}, none))
			}
		}, 1},
		"the registry was restored to older reservations": {func(t *testing.T, n *namespace) {
			for shard := range shards {
				require.NoError(t, n.registry.Reserve(t.Context(), leaseclient.Shard{Number: shard, Of: shards}, older))
			}
		}, 1},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newNamespace(t)
			before := n.job("a").Token
			tc.lose(t, n)
			report := n.recovers()
			assert.Equal(t, tc.epoch, report.Epoch, "the epoch, for %v", report.Why)
			assert.Greater(t, n.job("a").Token, before)
			states, err := n.store.Survey(t.Context(), shards)
			require.NoError(t, err)
			assert.Equal(t, 3, states[0].Format)
		})
	}
}

// TestRecoveryOpensABackupFromBeforeTheUpgrade has a store of format 2 beside the reservations of format 3.
func TestRecoveryOpensABackupFromBeforeTheUpgrade(t *testing.T) {
	t.Parallel()
	const ceiling = 1_000_000
	n := newNamespaceOf(t, 2)
	reserve := func(leaseclient.Reservation) (leaseclient.Reservation, error) {
		return leaseclient.Reservation{History: "later", Ceiling: ceiling}, nil
	}
	for shard := range shards {
		require.NoError(t, n.registry.Reserve(t.Context(), leaseclient.Shard{Number: shard, Of: shards}, reserve))
	}
	require.EqualValues(t, 1, n.recovers().Epoch, "the epoch")
	assert.Greater(t, n.acquire("a").Token, uint64(ceiling), "the token of the next lease")
	assert.EqualValues(t, 1, n.recovers().Epoch, "the epoch after a second recovery")
}

// TestRecoveryRepairsALockThatOnlyJobsHaveLeased damages a lock of which the registry has no entry.
func TestRecoveryRepairsALockThatOnlyJobsHaveLeased(t *testing.T) {
	t.Parallel()
	for name, damage := range map[string]func(n *namespace){
		"the counter is deleted": func(n *namespace) { n.do("DEL", n.key("fence", "a")) },
		"the counter is edited":  func(n *namespace) { n.do("HSET", n.key("fence", "a"), "token", "many") },
		"the counter of a held lease is deleted": func(n *namespace) {
			n.job("a")
			n.do("DEL", n.key("fence", "a"))
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newNamespace(t)
			before := n.job("a")
			n.release(before)
			damage(n)
			_, err := n.store.Acquire(t.Context(), n.request("a"))
			require.ErrorIs(t, err, leaseclient.ErrDamaged, "before the recovery")

			preview, err := recovery.Run(t.Context(), recovery.Options{Store: n.store, Registry: n.registry, DryRun: true})
			require.NoError(t, err, "the dry run")
			assert.Equal(t, 1, preview.Removed, "records that the dry run would take away")
			report := n.recovers()
			assert.Equal(t, 1, report.Removed, "records that were taken away")
			assert.Empty(t, report.StillDamaged, "locks that stay damaged")

			assert.Greater(t, n.job("a").Token, before.Token+1, "the token of the next lease")
		})
	}
}

func TestRecoveryReportsALockOfJobsWhoseLogHasNoCounter(t *testing.T) {
	t.Parallel()
	n := newNamespace(t)
	l := n.job("a")
	commit := leaseclient.Commit{ID: leaseclient.NewID("commit"), Kind: leaseclient.KindDocument, Target: "db/a", Effect: []byte("x")}
	_, err := n.store.Begin(t.Context(), leaseclient.BeginRequest{
		Ref: l.Ref(), Deadline: n.request("a").Deadline, Commits: []leaseclient.Commit{commit}, Attempt: leaseclient.NewID("attempt"),
	})
	require.NoError(t, err, "the commit")
	n.do("DEL", n.key("fence", "a"))
	_, err = n.store.Acquire(t.Context(), n.request("a"))
	require.ErrorIs(t, err, leaseclient.ErrDamaged, "before the recovery")
	assert.Contains(t, n.recovers().StillDamaged, l.LockKey, "locks that stay damaged")
	assert.NotEmpty(t, n.key("loge", "a"), "the accepted write")
}
