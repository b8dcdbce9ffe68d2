package bench

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/valkey-io/valkey-go"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
)

// These scripts renew and delete a lock as people write it today: a key with a random value and a TTL,
// without a fencing token.
var (
	bareRenew   = valkey.NewLuaScript(`if redis.call("GET", KEYS[1]) == ARGV[1] then return redis.call("PEXPIRE", KEYS[1], ARGV[2]) end return 0`)
	bareRelease = valkey.NewLuaScript(`if redis.call("GET", KEYS[1]) == ARGV[1] then return redis.call("DEL", KEYS[1]) end return 0`)
)

// runConcurrently runs do n times, on benchConns connections.
func runConcurrently(b *testing.B, n int, do func(i int) error) {
	b.Helper()
	var group sync.WaitGroup
	work := make(chan int)
	for range benchConns {
		group.Go(func() {
			for i := range work {
				if err := do(i); err != nil {
					b.Error(err)
				}
			}
		})
	}
	for i := range n {
		work <- i
	}
	close(work)
	group.Wait()
}

// leaseRequest returns a request for the lease of a target.
func leaseRequest(b *testing.B, name string) leaseclient.AcquireRequest {
	b.Helper()
	return leaseclient.AcquireRequest{
		Call: leaseclient.Call{RequestID: leaseclient.NewID("request"), Deadline: time.Now().Add(10 * time.Second)}, Identity: harness.Identity(b, name),
		Owner: leaseclient.Owner{PrincipalID: "bench", ClientID: "bench", CredentialID: "bench", InstanceID: "bench"},
		TTL:   30 * time.Second, MaxLifetime: time.Hour, ExecutionID: "e", JobID: "j", TraceID: "t",
	}
}

// BenchmarkLeaseAcquireRelease acquires and releases leases, and compares them with bare keys at
// the same server.
func BenchmarkLeaseAcquireRelease(b *testing.B) {
	w := harness.NewWorld(b)
	const n = 500
	rounds(b, []*peer{{name: "bare-key"}, {name: "lease"}}, n, "lease", func(p *peer, round int) {
		runConcurrently(b, n, func(i int) error {
			name, ctx := fmt.Sprintf("t-%d", i), context.Background()
			if p.name == "bare-key" {
				key := w.Namespace + ":bare:" + name
				if err := w.Admin.Do(ctx, w.Admin.B().Set().Key(key).Value(name).Nx().PxMilliseconds(30_000).Build()).Error(); err != nil {
					return fmt.Errorf("SET in round %d: %w", round, err)
				}
				return bareRelease.Exec(ctx, w.Admin, []string{key}, []string{name}).Error()
			}
			a, err := w.Store.Acquire(ctx, leaseRequest(b, name))
			if err != nil {
				return err
			}
			_, err = w.Store.Release(ctx, leaseclient.ReleaseRequest{
				Call: leaseclient.Call{RequestID: leaseclient.NewID("request"), Deadline: time.Now().Add(10 * time.Second)}, Identity: a.Lease.Identity,
				LeaseID: a.Lease.LeaseID, PrincipalID: "bench", InstanceID: "bench", Token: a.Lease.Token,
			})
			return err
		})
	})
}

// BenchmarkLeaseRenew renews leases, and compares them with bare keys at the same server.
func BenchmarkLeaseRenew(b *testing.B) {
	w := harness.NewWorld(b)
	const n = 500
	held := make([]leaseclient.Lease, n)
	runConcurrently(b, n, func(i int) error {
		name := fmt.Sprintf("t-%d", i)
		a, err := w.Store.Acquire(context.Background(), leaseRequest(b, name))
		if err != nil {
			return err
		}
		held[i] = a.Lease
		return w.Admin.Do(context.Background(), w.Admin.B().Set().Key(w.Namespace+":bare:"+name).Value(name).PxMilliseconds(600_000).Build()).Error()
	})
	rounds(b, []*peer{{name: "bare-key"}, {name: "lease"}}, n, "renewal", func(p *peer, _ int) {
		runConcurrently(b, n, func(i int) error {
			name, ctx := fmt.Sprintf("t-%d", i), context.Background()
			if p.name == "bare-key" {
				return bareRenew.Exec(ctx, w.Admin, []string{w.Namespace + ":bare:" + name}, []string{name, "600000"}).Error()
			}
			_, err := w.Store.Renew(ctx, leaseclient.RenewRequest{
				Call: leaseclient.Call{RequestID: leaseclient.NewID("request"), Deadline: time.Now().Add(10 * time.Second)}, Identity: held[i].Identity,
				LeaseID: held[i].LeaseID, PrincipalID: "bench", InstanceID: "bench", Token: held[i].Token, Once: true,
			})
			return err
		})
	})
}
