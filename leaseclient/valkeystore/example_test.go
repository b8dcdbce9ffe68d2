package valkeystore_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
)

// A program that holds a lease by itself, without the sidecar: it acquires, keeps
// the lease renewed, stops when it is lost, and gives it back. What it writes is
// fenced only where every write is begun at the store under the lease; a check
// before a write is not a fence.
func Example() {
	ctx := context.Background()
	url, stopServer := leasetest.ExampleValkey() // A program has the URL of its own Valkey here.
	defer stopServer()
	// Without TrustHistory or a Registry, a restart of Valkey stops all grants until `fencerider recover`.
	// Sidecars in the same namespace need FENCERIDER_REGISTRY=trust-store.
	store, err := valkeystore.Open(valkeystore.Options{URL: url, Namespace: "fencerider-example", TrustHistory: true})
	if err != nil {
		fmt.Println(err)
		return
	}
	defer store.Close()
	// Once for a deployment; `fencerider init` does the same.
	if _, err := store.Init(ctx, valkeystore.InitOptions{Shards: 1}); err != nil {
		fmt.Println(err)
		return
	}

	target, err := leaseclient.Identity{
		TenantID: "tenant-main", ProgramID: "program-a", TargetNamespace: "hosts", TargetID: leaseclient.NewID("host"), ActorName: "scanner",
	}.Normalize()
	if err != nil {
		fmt.Println(err)
		return
	}
	request := leaseclient.AcquireRequest{
		Call:     leaseclient.Call{RequestID: leaseclient.NewID("request"), Deadline: time.Now().Add(5 * time.Second)},
		Identity: target,
		Owner:    leaseclient.Owner{PrincipalID: "scanner", ClientID: "scanner-go", CredentialID: "none", InstanceID: leaseclient.NewID("instance")},
		TTL:      30 * time.Second, ExecutionID: "execution-1", JobID: "job-1", TraceID: "trace-1",
	}
	acquired, err := store.Acquire(ctx, request)
	switch {
	case leaseclient.CodeOf(err) == leaseclient.CodeConflict:
		fmt.Println("somebody else works on it")
		return
	case leaseclient.CodeOf(err) == leaseclient.CodeOutcomeUnknown:
		fmt.Println("repeat it with the same request id")
		return
	case err != nil:
		fmt.Println(err)
		return
	}
	fmt.Println("acquired, fencing token", acquired.Lease.Token)

	keeper := leaseclient.StartKeeper(ctx, leaseclient.KeeperOptions{Store: store, Acquired: acquired})
	work, stop := context.WithCancelCause(ctx)
	go func() {
		<-keeper.Lost()
		stop(errors.New("the lease is lost: " + string(keeper.Loss().Reason)))
	}()

	// Everything that must not outlive the lease uses this context.
	fmt.Println("working:", work.Err() == nil)

	bye := leaseclient.Call{RequestID: leaseclient.NewID("request"), Deadline: time.Now().Add(5 * time.Second)}
	if _, err := keeper.Release(ctx, bye); err != nil {
		fmt.Println(err)
	}
	keeper.Wait()
	<-work.Done()
	fmt.Println(context.Cause(work))
	// Output:
	// acquired, fencing token 1
	// working: true
	// the lease is lost: released
}

// Each replica may call Init at its start. Only the first call creates the namespace, and none can change its shards.
func ExampleStore_Init() {
	url, stopServer := leasetest.ExampleValkey()
	defer stopServer()
	store, err := valkeystore.Open(valkeystore.Options{URL: url, Namespace: leaseclient.NewID("fencerider"), TrustHistory: true})
	if err != nil {
		log.Fatal(err)
	}
	defer store.Close()

	for _, shards := range []int{2, 2, 4} {
		created, err := store.Init(context.Background(), valkeystore.InitOptions{Shards: shards})
		switch {
		case errors.Is(err, valkeystore.ErrInitConflict):
			fmt.Println("the namespace has other settings")
		case err != nil:
			log.Fatal(err)
		default:
			fmt.Println("created:", created)
		}
	}
	// Output:
	// created: true
	// created: false
	// the namespace has other settings
}
