package fence_test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

// borrowing returns the decision about a write whose body names a lease.
func borrowing(ref leaseclient.Ref) policy.Decision {
	return policy.Decision{
		Verdict: policy.Fenced, Identity: ref.Identity, OnWrite: true,
		MessageLease: policy.MessageLease{LeaseID: ref.LeaseID, Token: ref.Token},
	}
}

func TestHeaderCannotOverrideLeaseInBody(t *testing.T) {
	former, held := fencetest.Ref("x", 1), fencetest.Ref("x", 2)
	leases := &fencetest.Leases{Refs: []leaseclient.Ref{held}}

	ref, _, err := fence.ChooseOrAcquire(t.Context(), leases, &pool{}, borrowing(held), held.LeaseID, false)
	require.NoError(t, err)
	assert.Equal(t, held, ref)

	_, _, err = fence.ChooseOrAcquire(t.Context(), leases, &pool{}, borrowing(former), held.LeaseID, false)
	assert.Equal(t, leaseclient.CodeLost, leaseclient.CodeOf(err))
}

func TestBorrowedLeaseIsNeverOptional(t *testing.T) {
	p, err := policy.Parse([]byte("version: 2\nunleased_writes: pass\ncouch: {rules: [{database: db, key: id}]}"), policy.ParseOptions{})
	require.NoError(t, err)

	d, err := fence.ForUnleased(&fencetest.Leases{}, p, borrowing(fencetest.Ref("x", 1)), nil, "")

	require.NoError(t, err)
	assert.False(t, d.Optional)
}
