package bench

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
)

// jobSidecar starts a sidecar of a build with the default times.
func jobSidecar(w *harness.World, build string, more ...string) *harness.Sidecar {
	s := w.Start(build, append(more,
		"FENCERIDER_LOG_LEVEL=info", "FENCERIDER_ARRIVAL_BOUND=5s", "FENCERIDER_TTL_DEFAULT=30s", "FENCERIDER_SWEEP_INTERVAL=5s")...)
	s.WaitReady()
	return s
}

// makeKeys returns the names of n targets.
func makeKeys(prefix string, n int) []string {
	out := make([]string, n)
	for i := range out {
		out[i] = fmt.Sprint(prefix, "-", i)
	}
	return out
}

// infoValue returns the number that follows a text in a server's INFO.
func infoValue(b *testing.B, store *harness.DedicatedStore, name string) float64 {
	b.Helper()
	info, err := store.DoString("INFO", "everything")
	require.NoError(b, err)
	return parseInfoValue(b, info, name)
}

// parseInfoValue is [infoValue] for a reply to INFO.
func parseInfoValue(b *testing.B, info, name string) float64 {
	b.Helper()
	found := regexp.MustCompile(`(?m)^` + name + `[:=]([0-9.]+)`).FindStringSubmatch(info)
	if found == nil {
		b.Fatalf("INFO has no %s", name)
	}
	n, _ := strconv.ParseFloat(found[1], 64) // the pattern admits only numbers
	return n
}

// storeMicros returns the processor time that a server has used.
func storeMicros(b *testing.B, store *harness.DedicatedStore) float64 {
	return 1e6 * (infoValue(b, store, "used_cpu_user") + infoValue(b, store, "used_cpu_sys"))
}

// BenchmarkJobs compares whole jobs through a sidecar with the same worker that takes a bare lock for each job,
// with the floor of the protocol, with a mutex of etcd, with an advisory lock of PostgreSQL, and with a sidecar of the last release.
func BenchmarkJobs(b *testing.B) {
	w := harness.NewWorldWithBuild(b, "plain")
	w.WithJobs()
	compareJobs(b, w, otherLocks(b), []jobRow{
		{1, 40, "new", 0}, {1, 40, "known", 0}, {1, 40, "same", 0}, {16, 160, "new", 0}, {16, 160, "known", 0},
		{1, 4, "known", longWork}, {16, 48, "known", longWork},
	})
}

// longWork is the work of a job that is not short.
const longWork = 200 * time.Millisecond

// knownTargets are the rows of the variants of [BenchmarkJobs].
var knownTargets = []jobRow{{1, 40, "known", 0}, {16, 160, "known", 0}}

// BenchmarkJobsWithRetries is [BenchmarkJobs] under the rule that `policy suggest` writes.
func BenchmarkJobsWithRetries(b *testing.B) {
	w := harness.NewWorldWithBuild(b, "plain")
	w.WithJobs("retry_and_reply: with_job")
	compareJobs(b, w, nil, knownTargets)
}

// BenchmarkJobsWithReplica is [BenchmarkJobs] on a Valkey whose replica must be in sync.
func BenchmarkJobsWithReplica(b *testing.B) {
	store := harness.NewStore(b, "--repl-diskless-sync-delay", "0")
	addReplica(b, store)
	w := store.WorldWithBuild("plain")
	w.WithJobs()
	compareJobs(b, w, nil, knownTargets, "FENCERIDER_VALKEY_MIN_REPLICAS=1")
}

// jobRow is one row of a comparison. kind says which targets the jobs have.
type jobRow struct {
	consumers, jobs int
	kind            string
	// work is how long a job waits between its read and its write.
	work time.Duration
}

func (r jobRow) String() string {
	name := fmt.Sprintf("consumers=%d/targets=%s", r.consumers, r.kind)
	if r.work > 0 {
		name += fmt.Sprint("/work=", r.work)
	}
	return name
}

// withWorkTime returns a job that waits before its first effect, as it would for another service.
func withWorkTime(job harness.Job, work time.Duration) harness.Job {
	return func(before func(effect []byte) error) error {
		wait := sync.OnceFunc(func() { <-time.After(work) })
		return job(func(effect []byte) error {
			wait()
			if before == nil {
				return nil
			}
			return before(effect)
		})
	}
}

// compareJobs runs the rows of a comparison. The sidecars get the settings.
func compareJobs(b *testing.B, w *harness.World, locks []lockService, rows []jobRow, settings ...string) {
	earlier, s := jobSidecar(w, lastRelease, settings...), jobSidecar(w, w.Build, settings...)
	couch, broker := haproxy(b, w.Couch.Host), haproxy(b, w.AMQP.Host)
	for _, row := range rows {
		bare := w.JobWorker(w.Couch.Host, w.AMQP.Host, row.consumers)
		bare.Around = func(target string, job harness.Job) error {
			if err := bareLock(w, target); err != nil {
				return err
			}
			return errors.Join(job(nil), bareUnlock(w, target))
		}
		least := w.JobWorker(couch.base, broker.base, row.consumers)
		least.Around = withBareLock(w)
		released, mine := &peer{name: lastRelease, pids: []int{earlier.Cmd.Process.Pid}}, &peer{name: "sidecar", pids: []int{s.Cmd.Process.Pid}}
		peers, workers := []*peer{{name: "bare-lock"}, {name: "floor"}}, []*harness.JobWorker{bare, least}
		for _, l := range locks {
			k := w.JobWorker(w.Couch.Host, w.AMQP.Host, row.consumers)
			k.Around = l.jobWrapper(row.consumers)
			peers, workers = append(peers, &peer{name: l.name}), append(workers, k)
		}
		peers = append(peers, released, mine)
		workers = append(workers, w.JobWorker(earlier.Couch, earlier.AMQP, row.consumers), w.JobWorker(s.Couch, s.AMQP, row.consumers))
		for i, k := range workers {
			if around := k.Around; row.work > 0 {
				k.Around = func(target string, job harness.Job) error { return around(target, withWorkTime(job, row.work)) }
			}
			var names []string
			peers[i].work = func() { k.Work(row.jobs) }
			peers[i].before = func() {
				if names == nil || row.kind == "new" {
					names = makeKeys(leaseclient.NewID("t"), row.jobs)
				}
				if row.kind == "same" {
					names = slices.Repeat(names[:1], row.jobs)
				}
				purgeQueue(w, b)
				w.QueueJobs(names...)
			}
		}
		b.Run(row.String(), func(b *testing.B) {
			for _, p := range peers {
				p.before()
				p.work()
			}
			rounds(b, peers, row.jobs, "job", func(p *peer, _ int) { p.work() })
			b.ReportMetric(speeds(peers[1], peers[0])[b.N/2], "floor_of_bare-lock")
			b.ReportMetric(mine.cpu.Seconds()/released.cpu.Seconds(), "sidecar_cpu_of_"+lastRelease)
			millis(b, (median(mine.took)-median(peers[0].took))/time.Duration(row.jobs), "ms_added/job")
		})
	}
}

// costMeter is a sidecar on a lease store of its own, so that all work of that store is the sidecar's.
type costMeter struct {
	*harness.Sidecar
	store    *harness.DedicatedStore
	requests *atomic.Int64
}

func newCostMeter(b *testing.B) *costMeter {
	store := harness.NewStore(b)
	w := store.WorldWithBuild("plain")
	w.WithJobs()
	setting, requests := w.CountRegistryRequests()
	return &costMeter{Sidecar: jobSidecar(w, w.Build, setting), store: store, requests: requests}
}

// counters returns what has been used so far, by the name of the figure.
func (m *costMeter) counters(b *testing.B) map[string]float64 {
	return map[string]float64{
		"script_calls": infoValue(b, m.store, "cmdstat_evalsha:calls"), "registry_requests": float64(m.requests.Load()),
		"log_bytes": infoValue(b, m.store, "aof_current_size"), "store_cpu_µs": storeMicros(b, m.store),
		"sidecar_cpu_µs": float64(cpuTime(b, []int{m.Cmd.Process.Pid}).Microseconds()),
	}
}

// work does a job for each target, and adds what they have used to the sums.
func (m *costMeter) work(b *testing.B, k *harness.JobWorker, names []string, sums map[string]float64) {
	purgeQueue(m.World, b)
	m.World.QueueJobs(names...)
	before := m.counters(b)
	k.Work(len(names))
	for name, after := range m.counters(b) {
		sums[name] += after - before[name]
	}
	m.World.WaitForRelease(names...)
}

// BenchmarkJobCost counts what a job asks of the lease store and of the registry, and what it leaves in the store.
// The sidecar's background work is included.
func BenchmarkJobCost(b *testing.B) {
	const jobs = 64
	m := newCostMeter(b)
	for _, consumers := range []int{1, 16} {
		k := m.World.JobWorker(m.Couch, m.AMQP, consumers)
		for _, kind := range []string{"new", "known"} {
			b.Run(fmt.Sprintf("consumers=%d/targets=%s", consumers, kind), func(b *testing.B) {
				names := makeKeys(leaseclient.NewID("t"), jobs)
				used := map[string]float64{}
				m.work(b, k, names, used)
				clear(used)
				lasting := m.World.LongLivedBytes()
				for b.Loop() {
					if kind == "new" {
						names = makeKeys(leaseclient.NewID("t"), jobs)
					}
					m.work(b, k, names, used)
				}
				all := float64(b.N * jobs)
				for name := range used {
					b.ReportMetric(used[name]/all, name+"/job")
				}
				b.ReportMetric(float64(m.World.LongLivedBytes()-lasting)/all, "lasting_bytes/job")
			})
		}
	}
}

// BenchmarkJobCluster measures the processor time of each node of a Valkey Cluster for whole jobs.
func BenchmarkJobCluster(b *testing.B) {
	nodes := harness.NewCluster(b)
	w := harness.NewWorldWithBuild(b, "plain")
	w.Valkey = nodes.URL()
	harness.MustRun(b, w.Command(nil, "init"))
	w.WithJobs()
	s := jobSidecar(w, w.Build)
	k, names := w.JobWorker(s.Couch, s.AMQP, 16), makeKeys("t", 160)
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
