package bench

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
)

// BenchmarkLibraries compares short jobs with and without a library, and measures how soon a job hears of its revocation.
func BenchmarkLibraries(b *testing.B) {
	for _, name := range harness.Libraries {
		b.Run(name, func(b *testing.B) {
			library := harness.InstallLibrary(b, name)
			b.Run("short_jobs", func(b *testing.B) {
				peers := []*peer{shortJobs(b, library, "plain", "plain", "WORKER_PLAIN=1"), shortJobs(b, library, "library", "plain")}
				rounds(b, peers, libraryJobs, "job", func(p *peer, _ int) { p.work() })
			})
			b.Run("revocation", func(b *testing.B) { measureRevocationLatency(b, library) })
		})
	}
}

// BenchmarkReleaseTasks compares short Celery tasks with those under the last release's library and sidecar.
func BenchmarkReleaseTasks(b *testing.B) {
	released := harness.InstallLibraryFrom(b, "Celery", harness.ReleasedSource(b, lastRelease))
	peers := []*peer{
		shortJobs(b, released, lastRelease, lastRelease),
		shortJobs(b, harness.InstallLibrary(b, "Celery"), "library", "plain"),
	}
	rounds(b, peers, libraryJobs, "job", func(p *peer, _ int) { p.work() })
}

// A machine changes its speed within seconds, by more than a library costs. Only many short rounds show that cost.
const libraryJobs = 40

func libraryWorker(b *testing.B, library harness.Library, build string, env ...string) (*harness.World, *harness.LibraryWorker) {
	w := harness.NewWorldWithBuild(b, build)
	w.WithLibraryJobs(harness.LibraryPolicy{}, nil)
	s := jobSidecar(w, w.Build, "FENCERIDER_LEND_PAUSE=1s")
	return w, library.Start(w, append(s.WorkerEnv(), env...)...)
}

// shortJobs returns a warm worker behind its own sidecar. Each job only writes a document and publishes a message.
func shortJobs(b *testing.B, library harness.Library, name, build string, env ...string) *peer {
	w, worker := libraryWorker(b, library, build, env...)
	results, err := w.Channel.Consume(w.Queue, "", true, false, false, false, nil)
	require.NoError(b, err)
	p := &peer{name: name, work: func() {
		for _, target := range makeKeys("t", libraryJobs) {
			worker.Send(harness.LibraryJob{Target: target})
		}
		for range libraryJobs {
			harness.Receive(b, "a result", results)
		}
	}}
	p.work()
	return p
}

// measureRevocationLatency measures from the operator's first request to Valkey until the job says that it is cancelled.
func measureRevocationLatency(b *testing.B, library harness.Library) {
	w, worker := libraryWorker(b, library, "plain")
	var took []time.Duration
	for b.Loop() {
		target := fmt.Sprint("t", len(took))
		next := worker.SendControlled(harness.LibraryJob{Target: target})
		run := next()
		var start time.Time
		run.RequireInterruptedBy(func() {
			start = time.Now()
			w.InvalidateLease(harness.Identity(b, target), leaseclient.StateRevoked)
		})
		took = append(took, time.Since(start))
		run.End()
		next().End()
	}
	millis(b, median(took), "ms_median")
	millis(b, slices.Max(took), "ms_longest")
}
