package cancellation

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
)

// withRequest runs a test with a request that is placed.
func withRequest(t *testing.T, test func(t *testing.T, r *Request)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		link := leasetest.NewValkey(t).Link(t)
		store, err := valkeystore.Open(valkeystore.Options{URL: "valkey://valkey.invalid:1", Dial: link.Dial, Clock: &leasetest.Clock{}, TrustHistory: true})
		require.NoError(t, err, "open the store")
		t.Cleanup(store.Close)
		_, err = store.Init(t.Context(), valkeystore.InitOptions{Shards: 1})
		require.NoError(t, err, "create the namespace")
		r := &Request{
			Store: store, Lock: fencetest.Ref("a", 0).Identity, Digest: "d1",
			ID: "first", LeaseID: "lease", Token: 7, Operator: "ada", Credential: "key", Reason: "stuck",
		}
		require.NoError(t, r.Put(t.Context()))
		test(t, r)
	})
}

func found(t *testing.T, like *Request) *Request {
	t.Helper()
	r, err := Find(t.Context(), like.Store, like.Lock, like.Digest)
	require.NoError(t, err)
	return r
}

// stateFrom returns a function that takes the results of a call, and returns its state.
func stateFrom(t *testing.T) func(State, error) State {
	return func(s State, err error) State {
		t.Helper()
		require.NoError(t, err)
		return s
	}
}

func TestRequestIsFoundOnlyForItsMessageAndLock(t *testing.T) {
	withRequest(t, func(t *testing.T, r *Request) {
		assert.Equal(t, r, found(t, r))
		assert.Nil(t, found(t, &Request{Store: r.Store, Lock: r.Lock, Digest: "d2"}))
		assert.Nil(t, found(t, &Request{Store: r.Store, Lock: fencetest.Ref("b", 0).Identity, Digest: "d1"}))
	})
}

func TestStoredRequestKeepsItsForm(t *testing.T) {
	withRequest(t, func(t *testing.T, r *Request) {
		stored, err := r.Store.Memo(t.Context(), r.Lock.Canonical(), "cancel d1")

		require.NoError(t, err)
		assert.JSONEq(t, `{"id":"first","lease_id":"lease","fencing_token":7,"principal_id":"ada","credential_id":"key","reason":"stuck"}`, stored)
	})
}

func TestRequestOutlastsItsLastRenewalByFiveSeconds(t *testing.T) {
	withRequest(t, func(t *testing.T, r *Request) {
		other := *r
		other.ID = "second"
		time.Sleep(3 * time.Second) // virtual time
		require.NoError(t, r.Put(t.Context()))

		time.Sleep(4 * time.Second) // virtual time
		require.ErrorIs(t, other.Put(t.Context()), ErrOtherRequest)
		require.ErrorIs(t, other.Remove(t.Context()), ErrOtherRequest)
		time.Sleep(900 * time.Millisecond) // virtual time
		assert.Equal(t, r, found(t, r))

		time.Sleep(200 * time.Millisecond) // virtual time
		assert.Nil(t, found(t, r))
	})
}

func TestOnlyOneAssignmentHasTheRequest(t *testing.T) {
	withRequest(t, func(t *testing.T, r *Request) {
		ctx, state := t.Context(), stateFrom(t)
		first, second := r.NewClaim(), r.NewClaim()

		assert.Equal(t, Open, state(first.Take(ctx)))
		assert.Equal(t, Open, state(first.Take(ctx)), "a repeated call")
		assert.Equal(t, Taken, state(second.Take(ctx)))
		assert.Equal(t, Taken, state(r.Withdraw(ctx)))

		require.NoError(t, first.Release(ctx))
		assert.Equal(t, Open, state(second.Take(ctx)))
		require.NoError(t, first.Release(ctx))
		assert.Equal(t, Taken, state(r.State(ctx)), "after a late call of the first assignment")

		require.NoError(t, second.Complete(ctx))
		assert.Equal(t, Rejected, state(r.NewClaim().Take(ctx)))
		assert.Equal(t, Rejected, state(r.Withdraw(ctx)))
	})
}

func TestWithdrawnRequestCannotBeTaken(t *testing.T) {
	withRequest(t, func(t *testing.T, r *Request) {
		ctx, state := t.Context(), stateFrom(t)
		seenBySidecar := found(t, r)

		assert.Equal(t, Withdrawn, state(r.Withdraw(ctx)))
		require.NoError(t, r.Remove(ctx))
		time.Sleep(2 * time.Millisecond) // virtual time

		assert.Equal(t, Withdrawn, state(seenBySidecar.NewClaim().Take(ctx)))
		assert.Nil(t, found(t, r))
	})
}
