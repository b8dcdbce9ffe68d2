package operations

import (
	"net/http"
	"regexp"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestJobOfAKnownKeySkipsTheRegistryAndStoresLittle(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	setting, requests := w.CountRegistryRequests()
	s := w.Start("guarded", setting, "FENCERIDER_TTL_DEFAULT=30s", "FENCERIDER_ARRIVAL_BOUND=10s")
	s.WaitReady()
	k := w.JobWorker(s.Couch, s.AMQP, 1)
	work := func(jobs int) (asked, bytes int64) {
		w.QueueJobs(slices.Repeat([]string{"a"}, jobs)...)
		k.Work(jobs)
		w.WaitForRelease("a")
		return requests.Load(), w.LongLivedBytes()
	}
	const jobs = 10
	askedBefore, bytesBefore := work(1)
	if asked, bytes := work(jobs); asked != askedBefore || bytes-bytesBefore > 500*jobs {
		t.Errorf("%d jobs: %d requests to the registry, %d bytes stay", jobs, asked-askedBefore, bytes-bytesBefore)
	}
	if counted, ended := w.Get("a")["jobs"], len(w.LeaseHistory("a")); counted != jobs+1.0 || ended != jobs+1 {
		t.Errorf("the document counts %v jobs, the history %d", counted, ended)
	}
}

func TestStoreThatIsNearlyFullShowsInDoctorAndMetrics(t *testing.T) {
	t.Parallel()
	const check = "lease store: memory"
	store := harness.NewStore(t, "--maxmemory", "40mb")
	w := store.World()
	if by, _ := harness.Doctor(w, nil); by[check].State != "ok" {
		t.Errorf("an empty store: %+v", by[check])
	}
	store.Do("SETRANGE", "ballast", "33000000", "x")
	if by, _ := harness.Doctor(w, nil); by[check].State != "warning" {
		t.Errorf("a nearly full store: %+v", by[check])
	}
	r, err := http.NewRequest(http.MethodGet, "http://"+w.StartWithLease("guarded", "a").Admin+"/metrics", nil)
	require.NoError(t, err)
	leasetest.Eventually(t, "the metric is above the limit of the alert", func() bool {
		a, _ := w.Send(r)
		return regexp.MustCompile(`fencerider_store_memory_ratio 0\.[89]`).MatchString(a.Body)
	})
}
