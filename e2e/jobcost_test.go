package e2e

import (
	"slices"
	"testing"

	"github.com/starintel/fencerider/e2e/harness"
)

func TestJobOfAKnownTargetAsksTheRegistryOnceAndLeavesLittle(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	setting, requests := w.CountRegistry()
	s := w.Start("guarded", setting, "FENCERIDER_TTL_DEFAULT=30s", "FENCERIDER_ARRIVAL_BOUND=10s")
	s.Ready()
	k := w.JobWorker(s.Couch, s.AMQP, 1)
	work := func(jobs int) (asked, bytes int64) {
		w.QueueJobs(slices.Repeat([]string{"a"}, jobs)...)
		k.Work(jobs)
		w.Released("a")
		return requests.Load(), w.LastingBytes()
	}
	const jobs = 10
	askedBefore, bytesBefore := work(1)
	if asked, bytes := work(jobs); asked-askedBefore != jobs || bytes-bytesBefore > 500*jobs {
		t.Errorf("%d jobs: %d requests to the registry, %d bytes stay", jobs, asked-askedBefore, bytes-bytesBefore)
	}
	if counted, ended := w.Get("a")["jobs"], len(w.History("a")); counted != jobs+1.0 || ended != jobs+1 {
		t.Errorf("the document counts %v jobs, the history %d", counted, ended)
	}
}
