package valkeystore

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

// jobRequest asks for the lease of a job, and repeats the request id of a lease if there is one.
func jobRequest(l leaseclient.Lease) leaseclient.AcquireRequest {
	r := acquireRequest(l.Identity, "one")
	r.Brief, r.RequestID = true, l.RequestID
	return r
}

// expiryOf returns when a key leaves the store.
func (f *fixture) expiryOf(t *testing.T, key string) int64 {
	t.Helper()
	at, err := f.raw(t, "PEXPIRETIME", key).AsInt64()
	require.NoError(t, err)
	return at
}

// wantState expects that both a repeated acquisition and a lookup by id tell the state of a job's lease.
func (f *fixture) wantState(t *testing.T, l leaseclient.Lease, want leaseclient.State) {
	t.Helper()
	again, err := f.Acquire(t.Context(), jobRequest(l))
	require.NoError(t, err, "the acquisition is repeated")
	assert.Equal(t, l, again.Lease, "the first result")
	assert.Equal(t, want, again.Current, "the state beside the first result")
	found, err := f.Inspect(t.Context(), leaseclient.InspectRequest{LeaseID: l.LeaseID, Deadline: soon()})
	require.NoError(t, err, "the lease is looked up")
	assert.Equal(t, want, found.Lease.State, "the state by the lease id")
}

func TestPerJobLeaseNeedsNoSeparateRecordUntilItEnds(t *testing.T) {
	t.Parallel()
	f, id := newFixture(t), testIdentity("a")
	l := f.acquirePerJob(t, id).Lease
	evidence := f.shardKey(t, "lid:"+l.LeaseID, id)
	result := f.shardKey(t, "idem:"+requestName("acquire", digestText(l.LockKey), l.PrincipalID, l.RequestID), id)
	renewal := renewRequest(l)
	renewal.Once = true
	_, err := f.Renew(t.Context(), renewal)
	require.NoError(t, err)
	require.False(t, f.exists(t, evidence), "the lease has evidence")
	assert.GreaterOrEqual(t, f.expiryOf(t, f.key(t, "lease", id)), f.expiryOf(t, result), "the result outlives the record")
	f.wantState(t, l, leaseclient.StateActive)

	f.expire(t, l)
	again, err := f.Acquire(t.Context(), jobRequest(l))
	require.NoError(t, err)
	assert.Equal(t, leaseclient.StateExpired, again.Current)
	assert.GreaterOrEqual(t, f.expiryOf(t, evidence), f.expiryOf(t, result), "the result outlives the evidence")
}

func TestRenewalOfAJobsLeaseCanBeRepeated(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	renewal := renewRequest(f.acquirePerJob(t, testIdentity("a")).Lease)
	first, err := f.Renew(t.Context(), renewal)
	require.NoError(t, err)
	again, err := f.Renew(t.Context(), renewal)
	require.NoError(t, err)
	assert.True(t, again.Replayed, "the renewal is a repetition")
	assert.Equal(t, first.Lease, again.Lease)
}

// releasedJob acquires and releases the lease of a job, and returns it with the request of the release.
func (f *fixture) releasedJob(t *testing.T, id leaseclient.Identity) (leaseclient.Lease, leaseclient.ReleaseRequest) {
	t.Helper()
	l := f.acquirePerJob(t, id).Lease
	r := releaseRequest(l)
	r.Brief = &leaseclient.BriefRelease{AcquiredBy: l.RequestID}
	_, err := f.Release(t.Context(), r)
	require.NoError(t, err)
	return l, r
}

func TestReleasedJobIsKnownWhenTheHistoryHasMovedOn(t *testing.T) {
	t.Parallel()
	f, id := newFixture(t), testIdentity("a")
	l, release := f.releasedJob(t, id)
	for range 21 {
		f.releasedJob(t, id)
	}
	f.wantState(t, l, leaseclient.StateReleased)
	release.Deadline = soon()
	again, err := f.Release(t.Context(), release)
	require.NoError(t, err)
	l.State = leaseclient.StateReleased
	assert.Equal(t, l, again.Lease, "the first result of the release")
}

func TestOnlyFormat3HasShortLeaseRecords(t *testing.T) {
	t.Parallel()
	f, id := rawFixture(t), testIdentity("a")
	_, err := f.Init(t.Context(), InitOptions{Shards: 4, Format: 2})
	require.NoError(t, err)
	l := f.acquirePerJob(t, id).Lease
	evidence := f.shardKey(t, "lid:"+l.LeaseID, id)
	assert.Len(t, f.hash(t, evidence), recordFields, "the evidence of the active lease")
	f.raw(t, "DEL", evidence)
	f.releasePerJob(t, l, nil)
	assert.Len(t, f.hash(t, evidence), recordFields+1, "the evidence of the released lease")
}

func TestCorruptShortLeaseRecordIsRefused(t *testing.T) {
	t.Parallel()
	f, id := newFixture(t), testIdentity("a")
	other, _ := f.releasedJob(t, id)
	for name, damage := range map[string][]string{
		"row missing":        {"HDEL", "row"},
		"row malformed":      {"HSET", "row", "1 2 3"},
		"another's row":      {"HSET", "row", f.hash(t, f.shardKey(t, "lid:"+other.LeaseID, id))["row"]},
		"identity missing":   {"HDEL", "identity"},
		"identity malformed": {"HSET", "identity", `["a\","b","c","d","e","f","g"]`},
		"another identity":   {"HSET", "identity", testIdentity("b").Canonical()},
		"another lock key":   {"HSET", "lock_key", testIdentity("b").LockKey()},
		"unknown field":      {"HSET", "extra", "1"},
		"no end":             {"PERSIST"},
	} {
		l, release := f.releasedJob(t, id)
		f.raw(t, append([]string{damage[0], f.shardKey(t, "lid:"+l.LeaseID, id)}, damage[1:]...)...)
		_, err := f.Release(t.Context(), release)
		assert.ErrorIs(t, err, ErrCorrupt, "%s: the release is repeated", name)
		_, err = f.Acquire(t.Context(), jobRequest(l))
		assert.ErrorIs(t, err, ErrCorrupt, "%s: the acquisition is repeated", name)
	}
}
