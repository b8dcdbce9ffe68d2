package bench

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/couch/registry"
	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
)

// crawl is a lease store of its own that gets the leases of many jobs. One job goes through a sidecar. The
// others repeat its acquisition and its release: BenchmarkJobCost shows that the commits between them leave nothing.
type crawl struct {
	*harness.World
	server *harness.DedicatedStore
	// registry is a world whose database is the registry.
	registry *harness.World
	sidecar  *harness.Sidecar
	store    *valkeystore.Store
	model    leaseclient.Lease
}

func newCrawl(b *testing.B) *crawl {
	c := &crawl{server: harness.NewStore(b), registry: harness.NewWorld(b)}
	c.World = c.server.WorldWithBuild("plain")
	c.WithJobs()
	c.sidecar = jobSidecar(c.World, c.Build, "FENCERIDER_REGISTRY_DATABASE="+c.registry.DB)
	c.job(b, "model")
	c.model = c.LeaseHistory("model")[0].Lease

	reg, err := registry.Open(registry.Options{Couch: client.New(c.Couch, client.Options{}), Database: c.registry.DB, Namespace: c.Namespace})
	require.NoError(b, err)
	b.Cleanup(func() { _ = reg.Close() })
	c.store, err = valkeystore.Open(valkeystore.Options{URL: c.Valkey.String(), Namespace: c.Namespace, Registry: reg, AllowVolatile: true})
	require.NoError(b, err)
	b.Cleanup(c.store.Close)
	return c
}

// job has a worker do one job through the sidecar. The worker tries again while its write is refused.
func (c *crawl) job(b *testing.B, key string) {
	k := c.JobWorker(c.sidecar.Couch, c.sidecar.AMQP, 1)
	k.Around = func(_ string, job harness.Job) error {
		leasetest.EventuallyIn(b, time.Minute, "the job is done", func() bool { return job(nil) == nil })
		return nil
	}
	c.QueueJobs(key)
	k.Work(1)
	c.WaitForRelease(key)
}

// lease acquires and releases n leases, with the server's log turned off. It prints how far it has come.
func (c *crawl) lease(b *testing.B, n int, key func(i int) string) {
	c.server.Do("CONFIG", "SET", "appendonly", "no")
	var done atomic.Int64
	began, m := time.Now(), c.model
	runConcurrently(b, n, func(i int) error {
		if b.Failed() {
			return nil
		}
		r := leaseRequest(b, key(i))
		r.Brief, r.Owner, r.ExecutionID, r.JobID, r.TraceID = true, m.Owner, m.ExecutionID, m.JobID, m.TraceID
		a, err := c.store.Acquire(b.Context(), r)
		if err != nil {
			return err
		}
		_, err = c.store.Release(b.Context(), leaseclient.ReleaseRequest{
			Call: r.Call, Identity: r.Identity, LeaseID: a.Lease.LeaseID, PrincipalID: m.PrincipalID, InstanceID: m.InstanceID,
			Token: a.Lease.Token, Brief: &leaseclient.BriefRelease{AcquiredBy: r.RequestID},
		})
		if sofar := done.Add(1); sofar%25_000 == 0 {
			fmt.Fprintf(os.Stderr, "progress: %d of %d leases after %s\n", sofar, n, time.Since(began).Round(time.Second))
		}
		return err
	})
	require.False(b, b.Failed(), "a lease has failed")
}

// memory returns the bytes that the server uses.
func (c *crawl) memory(b *testing.B) float64 { return infoValue(b, c.server, "used_memory") }

// retainedMemory deletes what expires within five minutes, and returns the bytes that the server uses then.
func (c *crawl) retainedMemory(b *testing.B) float64 {
	c.server.Do("CONFIG", "SET", "lazyfree-lazy-user-del", "no")
	for cursor := ""; cursor != "0"; {
		var err error
		cursor, err = c.server.DoString("EVAL", `
local cursor, keys = unpack(redis.call('SCAN', '0' .. ARGV[1], 'COUNT', 2000))
for _, key in ipairs(keys) do
  local left = redis.call('TTL', key)
  if left >= 0 and left <= 300 then redis.call('DEL', key) end
end
return cursor`, "0", cursor)
		require.NoError(b, err)
	}
	return c.memory(b)
}

// registryDocuments returns how many documents the registry has.
func (c *crawl) registryDocuments(b *testing.B) float64 {
	var about struct {
		Count float64 `json:"doc_count"`
	}
	require.NoError(b, json.Unmarshal([]byte(c.registry.Direct(http.MethodGet, "", "", http.StatusOK).Body), &about))
	return about.Count
}

// failOver has the server forget the lease of a job: it restarts from a state before that job. It returns the
// time from the server's end until the next job of the same target is done.
func (c *crawl) failOver(b *testing.B) time.Duration {
	c.server.Do("CONFIG", "SET", "appendonly", "yes")
	leasetest.EventuallyIn(b, time.Minute, "the server has written its log", func() bool {
		return infoValue(b, c.server, "aof_rewrite_in_progress")+infoValue(b, c.server, "aof_rewrite_scheduled") == 0
	})
	earlier, key := c.server.BackupAndRestart(), leaseclient.NewID("t")
	c.job(b, key)
	forgotten := c.DocumentToken(key)

	began := time.Now()
	c.server.Restore(earlier)
	c.job(b, key)
	took := time.Since(began)
	require.Len(b, c.LeaseHistory(key), 1, "the store has forgotten the first job")
	require.Greater(b, c.DocumentToken(key), forgotten, "the write has a token above the forgotten one")
	return took
}

// BenchmarkManyTargets measures what stays in the lease store and in the registry after many leases of new targets.
// It also measures how long writes stop when the store then forgets a grant, and nobody recovers it.
func BenchmarkManyTargets(b *testing.B) {
	const mebibyte = 1 << 20
	c, leased := newCrawl(b), 0
	for _, size := range []int{10_000, 100_000, 1_000_000} {
		b.Run(fmt.Sprint("leases=", size), func(b *testing.B) {
			oneRound(b)
			c.lease(b, size-leased, func(i int) string { return fmt.Sprint("target-", leased+i) })
			leased = size
			b.ReportMetric(0, "ns/op")
			b.ReportMetric(c.memory(b)/mebibyte, "store_MiB_at_once")
			b.ReportMetric(c.retainedMemory(b)/mebibyte, "store_MiB_lasting")
			b.ReportMetric(c.registryDocuments(b), "registry_documents")
			b.ReportMetric(c.failOver(b).Seconds(), "s_to_first_write")
		})
	}
}

// BenchmarkGrowthJobs measures by how much the server's memory has grown five minutes after 10,000 and 100,000 jobs
// of 10,000 known targets.
func BenchmarkGrowthJobs(b *testing.B) {
	oneRound(b)
	const known = 10_000
	c := newCrawl(b)
	target := func(i int) string { return fmt.Sprint("target-", i) }
	empty := c.retainedMemory(b)
	c.lease(b, known, target)
	full, start := c.memory(b), c.retainedMemory(b)
	b.ReportMetric(0, "ns/op")
	b.ReportMetric((start-empty)/known, "bytes/new_target")
	b.ReportMetric((full-start)/known, "bytes/job_for_a_minute")
	for jobs := known; jobs <= 10*known; jobs += known {
		c.lease(b, known, target)
		if used := c.retainedMemory(b); jobs == known || jobs == 10*known {
			b.ReportMetric((used-start)/float64(jobs), fmt.Sprint("bytes/job_at_", jobs))
		}
	}
}
