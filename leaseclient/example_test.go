package leaseclient_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
)

// Two workers want the same target. The second one gets the lease after the first one has released it, with a higher
// fencing token.
func Example_acquire() {
	ctx := context.Background()
	store, closeStore := openStore(ctx) // See package valkeystore.
	defer closeStore()

	target, err := leaseclient.Identity{
		TenantID: "tenant-main", ProgramID: "program-a", TargetNamespace: "hosts", TargetID: "example.org", ActorName: "scanner",
	}.Normalize()
	if err != nil {
		log.Fatal(err)
	}
	acquire := func(instance string) (*leaseclient.Acquired, error) {
		return store.Acquire(ctx, leaseclient.AcquireRequest{
			// After CodeOutcomeUnknown, repeat the request with the same id to learn its result.
			Call:        leaseclient.Call{RequestID: leaseclient.NewID("request"), Deadline: time.Now().Add(30 * time.Second)},
			Identity:    target,
			Owner:       leaseclient.Owner{PrincipalID: "scanner", ClientID: "scanner-go", CredentialID: "none", InstanceID: instance},
			TTL:         time.Minute,
			ExecutionID: "execution-1", JobID: "job-1", TraceID: "trace-1",
		})
	}

	first, err := acquire("worker-a")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("worker A has token", first.Lease.Token)

	if _, err := acquire("worker-b"); leaseclient.CodeOf(err) == leaseclient.CodeConflict {
		fmt.Println("worker B must wait")
	}

	keeper := leaseclient.StartKeeper(ctx, leaseclient.KeeperOptions{Store: store, Acquired: first})
	defer keeper.Wait()
	if _, err := keeper.Release(ctx, newCall()); err != nil {
		log.Fatal(err)
	}

	second, err := acquire("worker-b")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("worker B has token", second.Lease.Token)
	// Output:
	// worker A has token 1
	// worker B must wait
	// worker B has token 2
}

// A keeper renews the lease after a third of its TTL, for as long as the work takes.
func Example_keep() {
	ctx := context.Background()
	store, closeStore := openStore(ctx) // See package valkeystore.
	defer closeStore()
	acquired := acquire(ctx, store, 6*time.Second) // See the example Acquire.

	renewals := make(chan leaseclient.Lease, 1)
	keeper := leaseclient.StartKeeper(ctx, leaseclient.KeeperOptions{
		Store:    store,
		Acquired: acquired,
		OnRenewed: func(lease leaseclient.Lease) {
			select {
			case renewals <- lease:
			default: // This function must not block.
			}
		},
	})
	defer keeper.Wait()

	select {
	case renewed := <-renewals:
		fmt.Println("the lease lasts longer:", renewed.ExpiresAt.Sub(acquired.Lease.ExpiresAt) > 0)
		fmt.Println("its token stays:", renewed.Token == acquired.Lease.Token)
	case <-keeper.Lost():
		log.Fatal("the lease is lost: ", keeper.Loss().Reason)
	}

	if _, err := keeper.Release(ctx, newCall()); err != nil {
		log.Fatal(err)
	}
	fmt.Println("the lease is", keeper.Loss().Reason)
	// Output:
	// the lease lasts longer: true
	// its token stays: true
	// the lease is released
}

// An operator revokes the lease of a running worker. The keeper learns that at its next renewal, and cancels the work.
// That is only advice to stop: the store refuses the commits of a lost lease, whatever the worker knows.
func Example_lose() {
	ctx := context.Background()
	store, closeStore := openStore(ctx) // See package valkeystore.
	defer closeStore()
	acquired := acquire(ctx, store, 6*time.Second) // See the example Acquire.

	// Everything that must not outlive the lease uses the context work.
	work, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	keeper := leaseclient.StartKeeper(ctx, leaseclient.KeeperOptions{
		Store:    store,
		Acquired: acquired,
		OnLost:   func(k *leaseclient.Keeper) { cancel(fmt.Errorf("the lease is lost: %s", k.Loss().Reason)) },
	})
	defer keeper.Wait()

	_, err := store.Invalidate(ctx, leaseclient.InvalidateRequest{
		Call:     newCall(),
		To:       leaseclient.StateRevoked,
		Identity: acquired.Lease.Identity,
		LeaseID:  acquired.Lease.LeaseID,
		Token:    acquired.Lease.Token,
		Admin:    leaseclient.Owner{PrincipalID: "operator", ClientID: "console", CredentialID: "operator-key", InstanceID: "console-1"},
		Reason:   "the target is out of scope",
		// These two go into the audit event.
		CorrelationID: leaseclient.NewID("corr"),
		DecisionID:    leaseclient.NewID("decision"),
	})
	if err != nil {
		log.Fatal(err)
	}

	<-work.Done()
	fmt.Println(context.Cause(work))
	// Output:
	// the lease is lost: renewal_rejected
}

// Anybody can look up who holds a target.
func Example_inspect() {
	ctx := context.Background()
	store, closeStore := openStore(ctx)
	defer closeStore()
	target := acquire(ctx, store, time.Minute).Lease.Identity

	found, err := store.Inspect(ctx, leaseclient.InspectRequest{Identity: target, Deadline: time.Now().Add(30 * time.Second)})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(found.Lease.State, "at", found.Lease.Owner.InstanceID, "with token", found.Lease.Token)
	// Output: active at worker-a with token 1
}

// openStore opens a new namespace of a lease store.
func openStore(ctx context.Context) (store *valkeystore.Store, closeStore func()) {
	url, stopServer := leasetest.ExampleValkey()
	store, err := valkeystore.Open(valkeystore.Options{URL: url, Namespace: leaseclient.NewID("fencerider"), TrustHistory: true})
	if err != nil {
		log.Fatal(err)
	}
	if _, err := store.Init(ctx, valkeystore.InitOptions{Shards: 1}); err != nil {
		log.Fatal(err)
	}
	return store, func() {
		store.Close()
		stopServer()
	}
}

// newCall returns the id and the deadline of a new request.
func newCall() leaseclient.Call {
	return leaseclient.Call{RequestID: leaseclient.NewID("request"), Deadline: time.Now().Add(30 * time.Second)}
}

// acquire acquires the lease of a free target.
func acquire(ctx context.Context, store leaseclient.Store, ttl time.Duration) *leaseclient.Acquired {
	target, err := leaseclient.Identity{
		TenantID: "tenant-main", ProgramID: "program-a", TargetNamespace: "hosts", TargetID: "example.org", ActorName: "scanner",
	}.Normalize()
	if err != nil {
		log.Fatal(err)
	}
	acquired, err := store.Acquire(ctx, leaseclient.AcquireRequest{
		Call:        newCall(),
		Identity:    target,
		Owner:       leaseclient.Owner{PrincipalID: "scanner", ClientID: "scanner-go", CredentialID: "none", InstanceID: "worker-a"},
		TTL:         ttl,
		ExecutionID: "execution-1", JobID: "job-1", TraceID: "trace-1",
	})
	if err != nil {
		log.Fatal(err)
	}
	return acquired
}
