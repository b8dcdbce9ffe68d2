package valkeystore

import (
	"context"
	"errors"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/couch/registry"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// newClient returns a second process of the namespace.
func (r *registryFixture) newClient(t *testing.T, mod ...func(*Options)) *registryFixture {
	t.Helper()
	o := r.opts
	for _, m := range mod {
		m(&o)
	}
	s, err := Open(o)
	require.NoError(t, err)
	t.Cleanup(s.Close)
	return &registryFixture{fixture: &fixture{Store: s, admin: r.admin, ns: r.ns}, registry: r.registry}
}

func TestReleasedLeaseStaysInvalidAfterARollback(t *testing.T) {
	t.Parallel()
	r, restart := restartable(t, 0)
	wrote, silent := r.acquire(t, testIdentity("wrote"), "one").Lease, r.acquire(t, testIdentity("silent"), "one").Lease
	idle, held := r.acquire(t, testIdentity("idle"), "one").Lease, r.acquire(t, testIdentity("held"), "one").Lease
	require.NoError(t, r.write(t, wrote))
	require.NoError(t, r.write(t, held))
	restore := r.backup(t)
	for _, l := range []leaseclient.Lease{wrote, silent, idle} {
		r.release(t, l)
		r.acquire(t, l.Identity, "two")
	}
	restore()
	restart()

	other := r.newClient(t)
	wantCode(t, other.write(t, wrote), leaseclient.CodeLost)
	wantCode(t, other.write(t, silent), leaseclient.CodeLost)
	_, err := other.Prove(t.Context(), nil)
	require.NoError(t, err)
	assert.Greater(t, r.acquire(t, idle.Identity, "two").Lease.Token, idle.Token+1, "the token of a target whose lease had come back")
	assert.NoError(t, other.write(t, held), "a write under a lease that nobody has released")
}

// refusingRegistry fails every Revoke while down is set.
type refusingRegistry struct {
	*registry.Registry
	down atomic.Bool
}

func (r *refusingRegistry) Revoke(ctx context.Context, id leaseclient.Identity, token uint64) error {
	if r.down.Load() {
		return errors.New("the registry is down")
	}
	return r.Registry.Revoke(ctx, id, token)
}

func TestReleaseSucceedsWithoutTheRegistryAndIsRecordedLater(t *testing.T) {
	t.Parallel()
	r, restart := restartable(t, 0)
	refusing := &refusingRegistry{Registry: r.registry}
	holder := r.newClient(t, func(o *Options) { o.Registry = refusing })
	l := holder.acquire(t, testIdentity("a"), "one").Lease
	restore := r.backup(t)
	refusing.down.Store(true)
	holder.release(t, l)
	restore()
	restart()
	wantCode(t, holder.write(t, l), leaseclient.CodeLost)

	refusing.down.Store(false)
	leasetest.Eventually(t, "the registry knows of the release", func() bool {
		known, err := r.registry.Lookup(t.Context(), l.Identity)
		return err == nil && known.RevokedThrough == l.Token
	})
	wantCode(t, r.write(t, l), leaseclient.CodeLost)
	leasetest.Eventually(t, "no release waits any longer", func() bool { return holder.UntoldReleases() == 0 })
}

// TestReleasedJobLeaseStaysInvalidInFormat2 has a brief lease that is registered, and whose release the registry does not see.
func TestReleasedJobLeaseStaysInvalidInFormat2(t *testing.T) {
	t.Parallel()
	r, restart := restartable(t, 2)
	l := r.acquirePerJob(t, testIdentity("a")).Lease
	restore := r.backup(t)
	r.releasePerJob(t, l, nil)
	restore()
	restart()
	wantCode(t, r.write(t, l), leaseclient.CodeLost)
	known, err := r.registry.Lookup(t.Context(), l.Identity)
	require.NoError(t, err)
	assert.Zero(t, known.RevokedThrough, "the release of a job in the registry")
}

// stalledRegistry holds every revocation until resume is closed, and counts the calls.
type stalledRegistry struct {
	*registry.Registry
	resume chan struct{}
	calls  atomic.Int32
}

func (r *stalledRegistry) stall(ctx context.Context) {
	r.calls.Add(1)
	select {
	case <-r.resume:
	case <-ctx.Done():
	}
}

func (r *stalledRegistry) Revoke(ctx context.Context, id leaseclient.Identity, token uint64) error {
	r.stall(ctx)
	return r.Registry.Revoke(ctx, id, token)
}

func (r *stalledRegistry) RevokeAll(ctx context.Context, tokens map[leaseclient.Identity]uint64) ([]leaseclient.Identity, error) {
	r.stall(ctx)
	return r.Registry.RevokeAll(ctx, tokens)
}

func TestWaitingReleasesShareARequestAndAreFinished(t *testing.T) {
	t.Parallel()
	const releases = 40
	r := newRegistryFixture(t, 0)
	stalled := &stalledRegistry{Registry: r.registry, resume: make(chan struct{})}
	holder := r.newClient(t, func(o *Options) { o.Registry = stalled })
	want := map[leaseclient.Identity]uint64{}
	for i := range releases {
		l := holder.acquire(t, testIdentity(strconv.Itoa(i)), "one").Lease
		holder.release(t, l)
		want[l.Identity] = l.Token
	}

	ended, cancel := context.WithCancel(t.Context())
	cancel()
	assert.Equal(t, releases, holder.UntoldReleases())
	assert.ErrorContains(t, holder.FinishReleases(ended), "the lease releases of 40 keys")

	close(stalled.resume)
	require.NoError(t, holder.FinishReleases(t.Context()))
	holder.Close()

	entries, _, err := r.registry.Page(t.Context(), "", releases)
	require.NoError(t, err)
	got := map[leaseclient.Identity]uint64{}
	for _, e := range entries {
		got[e.Identity] = e.RevokedThrough
	}
	assert.Equal(t, want, got)
	assert.LessOrEqual(t, int(stalled.calls.Load()), 2, "calls of the registry")
}

func TestRevocationHoldsIfTheStoreLosesItBeforeTheRegistryHasIt(t *testing.T) {
	t.Parallel()
	holder, restart := restartable(t, 0)
	stalled := &stalledRegistry{Registry: holder.registry, resume: make(chan struct{})}
	operator := holder.newClient(t, func(o *Options) { o.Registry = stalled })
	l := holder.acquireLong(t, testIdentity("a"), "one")
	restore := holder.backup(t)

	revoked := make(chan error, 1)
	go func() {
		request := invalidateRequest(l, leaseclient.StateRevoked)
		request.Deadline = time.Now().Add(time.Minute)
		_, err := operator.Invalidate(t.Context(), request)
		revoked <- err
	}()
	leasetest.Eventually(t, "the revocation is on its way to the registry", func() bool { return stalled.calls.Load() > 0 })
	restore()
	restart()
	require.NoError(t, holder.write(t, l), "the holder asks the registry first")

	close(stalled.resume)
	require.NoError(t, <-revoked)
	wantCode(t, holder.write(t, l), leaseclient.CodeLost)
}

// This is an exception of docs/known-limits.md.
func TestReleaseThatNeitherServerHasLeavesItsLeaseToOtherProcesses(t *testing.T) {
	t.Parallel()
	other, restart := restartable(t, 0)
	refusing := &refusingRegistry{Registry: other.registry}
	holder := other.newClient(t, func(o *Options) { o.Registry = refusing })
	l := holder.acquireLong(t, testIdentity("a"), "one")
	restore := other.backup(t)

	refusing.down.Store(true)
	holder.release(t, l)
	restore()
	restart()

	assert.NoError(t, other.write(t, l))
}
