package bench

import (
	"slices"
	"testing"
	"time"

	"github.com/starintel/fencerider/e2e/harness"
)

// BenchmarkRecords compares the CPU time of a healthy job with that in the last release without records of runs.
func BenchmarkRecords(b *testing.B) {
	const batches, jobs = 8, 64
	w := harness.NewWorldOf(b, "plain")
	w.WithJobs()
	names := targets("t", jobs)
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
				k.Work(jobs)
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
	b.ReportMetric(float64(present.Microseconds())/float64(b.N*batches*jobs), "sidecar_cpu_µs/job")
	b.ReportMetric(present.Seconds()/release.Seconds(), "cpu/release")
}
