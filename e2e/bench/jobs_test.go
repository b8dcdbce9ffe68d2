package bench

import (
	"errors"
	"fmt"
	"net"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
)

// jobSidecar starts a sidecar with the default times.
func jobSidecar(w *harness.World, more ...string) *harness.Sidecar {
	s := w.Start("plain", append(more,
		"FENCERIDER_LOG_LEVEL=info", "FENCERIDER_ARRIVAL_BOUND=5s", "FENCERIDER_TTL_DEFAULT=30s", "FENCERIDER_SWEEP_INTERVAL=5s")...)
	s.Ready()
	return s
}

// targets returns the names of n targets.
func targets(prefix string, n int) []string {
	out := make([]string, n)
	for i := range out {
		out[i] = fmt.Sprint(prefix, "-", i)
	}
	return out
}

// figure returns the number that follows a text in a server's INFO.
func figure(b *testing.B, store *harness.OwnStore, name string) float64 {
	b.Helper()
	info, err := store.Text("INFO", "everything")
	found := regexp.MustCompile(`(?m)^` + name + `[:=]([0-9.]+)`).FindStringSubmatch(info)
	if found == nil {
		b.Fatalf("INFO has no %s: %v", name, err)
	}
	n, _ := strconv.ParseFloat(found[1], 64) // the pattern admits only numbers
	return n
}

// storeMicros returns the processor time that a server has used.
func storeMicros(b *testing.B, store *harness.OwnStore) float64 {
	return 1e6 * (figure(b, store, "used_cpu_user") + figure(b, store, "used_cpu_sys"))
}

// BenchmarkJobs compares whole jobs through a sidecar with the same worker that takes a bare lock for each job,
// and with the floor of the protocol.
func BenchmarkJobs(b *testing.B) {
	w := harness.NewWorld(b)
	w.WithJobs()
	s := jobSidecar(w)
	couch, broker := haproxy(b, w.Couch.Host), haproxy(b, w.AMQP.Host)
	for _, row := range []struct {
		consumers, jobs int
		kind            string
	}{{1, 60, "new"}, {1, 60, "known"}, {1, 60, "same"}, {16, 240, "new"}, {16, 240, "known"}} {
		bare := w.JobWorker(w.Couch.Host, w.AMQP.Host, row.consumers)
		bare.Around = func(target string, job harness.Job) error {
			if err := bareLock(w, target); err != nil {
				return err
			}
			return errors.Join(job(nil), bareUnlock(w, target))
		}
		least := w.JobWorker(couch.base, broker.base, row.consumers)
		least.Around = newFloor(w).around
		peers := []*peer{{name: "bare-lock"}, {name: "floor"}, {name: "sidecar", pids: []int{s.Cmd.Process.Pid}}}
		for i, k := range []*harness.JobWorker{bare, least, w.JobWorker(s.Couch, s.AMQP, row.consumers)} {
			var names []string
			peers[i].work = func() { k.Work(row.jobs) }
			peers[i].before = func() {
				if names == nil || row.kind == "new" {
					names = targets(leaseclient.NewID("t"), row.jobs)
				}
				if row.kind == "same" {
					names = slices.Repeat(names[:1], row.jobs)
				}
				empties(w, b)
				w.QueueJobs(names...)
			}
		}
		b.Run(fmt.Sprintf("consumers=%d/targets=%s", row.consumers, row.kind), func(b *testing.B) {
			for _, p := range peers {
				p.before()
				p.work()
			}
			rounds(b, peers, row.jobs, "job", func(p *peer, _ int) { p.work() })
			b.ReportMetric(speeds(peers[1], peers[0])[b.N/2], "floor_of_bare-lock")
			millis(b, (median(peers[2].took)-median(peers[0].took))/time.Duration(row.jobs), "ms_added/job")
		})
	}
}

// BenchmarkJobCost counts what a job asks of the lease store and of the registry, and what it leaves in the store.
// The sidecar's background work is included.
func BenchmarkJobCost(b *testing.B) {
	store := harness.NewStore(b)
	w := store.World()
	w.WithJobs()
	setting, requests := w.CountRegistry()
	s := jobSidecar(w, setting)
	counters := func() map[string]float64 {
		return map[string]float64{
			"script_calls": figure(b, store, "cmdstat_evalsha:calls"), "registry_requests": float64(requests.Load()),
			"log_bytes": figure(b, store, "aof_current_size"), "store_cpu_µs": storeMicros(b, store),
		}
	}
	for _, consumers := range []int{1, 16} {
		k := w.JobWorker(s.Couch, s.AMQP, consumers)
		for known, kind := range []string{"new", "known"} {
			b.Run(fmt.Sprintf("consumers=%d/targets=%s", consumers, kind), func(b *testing.B) {
				names := targets(leaseclient.NewID("t"), 48)
				work := func() {
					w.QueueJobs(names...)
					k.Work(len(names))
				}
				work()
				w.Released(names...)
				lasting, before := w.LastingBytes(), counters()
				for b.Loop() {
					if known == 0 {
						names = targets(leaseclient.NewID("t"), len(names))
					}
					work()
				}
				jobs := float64(b.N * len(names))
				for name, after := range counters() {
					b.ReportMetric((after-before[name])/jobs, name+"/job")
				}
				w.Released(names...)
				b.ReportMetric(float64(w.LastingBytes()-lasting)/jobs, "lasting_bytes/job")
			})
		}
	}
}

// BenchmarkJobCluster measures the processor time of each node of a Valkey Cluster for whole jobs.
func BenchmarkJobCluster(b *testing.B) {
	const size, slots = 3, 16384
	var nodes []*harness.OwnStore
	for i := range size {
		_, bus, _ := net.SplitHostPort(harness.FreeAddr(b))
		n := harness.NewStore(b, "--cluster-enabled", "yes", "--cluster-port", bus)
		n.Do("CLUSTER", "ADDSLOTSRANGE", strconv.Itoa(i*slots/size), strconv.Itoa((i+1)*slots/size-1))
		for _, other := range nodes {
			other.Do("CLUSTER", "MEET", n.URL().Hostname(), n.URL().Port(), bus)
		}
		nodes = append(nodes, n)
	}
	for _, n := range nodes {
		leasetest.EventuallyIn(b, time.Minute, "the cluster is whole", func() bool {
			info, _ := n.Text("CLUSTER", "INFO")
			return strings.Contains(info, "cluster_state:ok")
		})
	}
	w := harness.NewWorldOf(b, "plain")
	w.Valkey = nodes[0].URL()
	w.Valkey.RawQuery = "cluster=true"
	harness.Must(b, w.Command(nil, "init"))
	w.WithJobs()
	s := jobSidecar(w)
	k, names := w.JobWorker(s.Couch, s.AMQP, 16), targets("t", 160)
	w.QueueJobs(names...)
	k.Work(len(names))
	var before []float64
	for _, n := range nodes {
		before = append(before, storeMicros(b, n))
	}
	for b.Loop() {
		w.QueueJobs(names...)
		k.Work(len(names))
	}
	for i, n := range nodes {
		b.ReportMetric((storeMicros(b, n)-before[i])/float64(b.N*len(names)), fmt.Sprintf("node%d_cpu_µs/job", i+1))
	}
}

// BenchmarkGrowthJobs measures by how much the server's memory has grown five minutes after 10,000 and 100,000 jobs
// of 10,000 known targets. One job goes through a sidecar. The others repeat its acquisition and its release: BenchmarkJobCost
// shows that the commits between them leave nothing.
func BenchmarkGrowthJobs(b *testing.B) {
	oneRound(b)
	const known = 10_000
	server := harness.NewStore(b)
	w := server.World()
	w.WithJobs()
	s := jobSidecar(w)
	w.QueueJobs("model")
	w.JobWorker(s.Couch, s.AMQP, 1).Work(1)
	s.Stop()
	model := w.History("model")[0].Lease
	server.Do("CONFIG", "SET", "appendonly", "no")
	store, err := valkeystore.Open(valkeystore.Options{URL: w.Valkey.String(), Namespace: w.Namespace, AllowVolatile: true})
	if err != nil {
		b.Fatal(err)
	}
	defer store.Close()
	memoryAfter := func(jobs int) float64 {
		side(b, jobs, func(i int) error {
			r := leaseRequest(b, fmt.Sprint("target-", i%known))
			r.Brief, r.Owner, r.ExecutionID, r.JobID, r.TraceID = true, model.Owner, model.ExecutionID, model.JobID, model.TraceID
			a, err := store.Acquire(b.Context(), r)
			if err != nil {
				return err
			}
			_, err = store.Release(b.Context(), leaseclient.ReleaseRequest{
				Call: r.Call, Identity: r.Identity, LeaseID: a.Lease.LeaseID, PrincipalID: model.PrincipalID, InstanceID: model.InstanceID,
				Token: a.Lease.Token, Brief: &leaseclient.BriefRelease{AcquiredBy: r.RequestID},
			})
			return err
		})
		return figure(b, server, "used_memory")
	}
	// later deletes what expires within five minutes.
	later := func() float64 {
		server.Do("CONFIG", "SET", "lazyfree-lazy-user-del", "no")
		for cursor := ""; cursor != "0"; {
			if cursor, err = server.Text("EVAL", `
local cursor, keys = unpack(redis.call('SCAN', '0' .. ARGV[1], 'COUNT', 2000))
for _, key in ipairs(keys) do
  local left = redis.call('TTL', key)
  if left >= 0 and left <= 300 then redis.call('DEL', key) end
end
return cursor`, "0", cursor); err != nil {
				b.Fatal(err)
			}
		}
		return figure(b, server, "used_memory")
	}
	empty := later()
	full, start := memoryAfter(known), later()
	b.ReportMetric(0, "ns/op")
	b.ReportMetric((start-empty)/known, "bytes/new_target")
	b.ReportMetric((full-start)/known, "bytes/job_for_a_minute")
	for jobs := known; jobs <= 10*known; jobs += known {
		memoryAfter(known)
		if used := later(); jobs == known || jobs == 10*known {
			b.ReportMetric((used-start)/float64(jobs), fmt.Sprint("bytes/job_at_", jobs))
		}
	}
}
