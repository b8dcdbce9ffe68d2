package bench

import (
	"os"
	"slices"
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/fence/state"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy"
	"github.com/starintel/fencerider/proxy/journal"
)

// BenchmarkRecords measures what the record of runs costs a healthy job, in two ways. cpu/release compares the sidecar's CPU
// time with that in the last release without records, and has some per cent of noise. record_% times the record's own steps.
func BenchmarkRecords(b *testing.B) {
	const batches, perBatch = 8, 64
	w := harness.NewWorldWithBuild(b, "plain")
	w.WithJobs()
	names := makeKeys("t", perBatch)
	var sidecars []*harness.Sidecar
	var workers []*harness.JobWorker
	for _, build := range []string{"plain", harness.LastWithoutJournal} {
		s := jobSidecar(w, build)
		sidecars, workers = append(sidecars, s), append(workers, w.JobWorker(s.Couch, s.AMQP, 8))
	}
	// The two take turns in short batches, so that a busy machine slows both down alike.
	work := func(batches int) (used []time.Duration) {
		for _, s := range sidecars {
			used = append(used, -cpuTime(b, []int{s.Cmd.Process.Pid}))
		}
		for range batches {
			for _, k := range workers {
				w.QueueJobs(names...)
				k.Work(perBatch)
			}
			slices.Reverse(workers)
		}
		for i, s := range sidecars {
			used[i] += cpuTime(b, []int{s.Cmd.Process.Pid})
		}
		return used
	}
	work(2)
	var present, release time.Duration
	for b.Loop() {
		used := work(batches)
		present, release = present+used[0], release+used[1]
	}
	b.ReportMetric(0, "ns/op")
	perJob := present / time.Duration(b.N*batches*perBatch)
	record := cpuOfARecord(b)
	b.ReportMetric(float64(perJob.Microseconds()), "sidecar_cpu_µs/job")
	b.ReportMetric(float64(record.Nanoseconds()), "record_cpu_ns/job")
	b.ReportMetric(100*record.Seconds()/perJob.Seconds(), "record_%")
	b.ReportMetric(present.Seconds()/release.Seconds(), "cpu/release")
}

// noLeases is the pool of a table whose jobs have no leases.
type noLeases struct{ jobs.Pool }

func (noLeases) SavedJobs() []state.Job               { return nil }
func (noLeases) SaveJobs(map[uint64]*state.Job) error { return nil }

// cpuOfARecord returns the CPU time of the steps that a sidecar takes for the record of a healthy job with one unnamed write: in
// the table, the metrics and the journal. Other processes do not add to that time.
func cpuOfARecord(b *testing.B) time.Duration {
	const runs = 500_000
	metrics := proxy.NewMetrics("bench").Attempts
	writer := journal.NewWriter(journal.Options{})
	table := jobs.New(jobs.Options{Pool: noLeases{}, OnRecord: func(r jobs.Record) {
		r.Token = 7 // a job with a lease has a wait, too
		writer.AddDuration(metrics.Observe(r), r)
		writer.Add(r)
	}})
	defer table.Close()
	names := &fence.LeaseIDMonitor{Logger: zap.NewNop(), KindOf: table.KindAtWorker}
	job := jobs.UnleasedJob{Kind: "tasks.ship", Answer: func() jobs.Outcome { return jobs.Acknowledged }}

	before := cpuTime(b, []int{os.Getpid()})
	for range runs {
		end := table.AddUnleased(job)
		names.RecordMissingID(fence.MissingIDSource{Adapter: fence.AdapterCouch, Place: "orders"}, leaseclient.Identity{}, false)
		end(true)
	}
	return (cpuTime(b, []int{os.Getpid()}) - before) / runs
}
