package operations

import (
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

func TestLongJobKeepsItsLeaseUntilSomebodyWaits(t *testing.T) {
	t.Parallel()
	const request = `{"target_id":"x","wait_ms":25000}`
	for waiter, getsTarget := range map[string]func(q *harness.JobQueue, holder *harness.Sidecar){
		"a job at another replica": func(q *harness.JobQueue, _ *harness.Sidecar) {
			_, jobs := harness.StartConsumer(q.Replica(), q.Name, 2)
			q.SendJobs("x")
			harness.AwaitJob(q.World, jobs)
		},
		"a caller at another replica":  func(q *harness.JobQueue, _ *harness.Sidecar) { q.Replica().MustAcquire(request) },
		"a caller at the same replica": func(_ *harness.JobQueue, holder *harness.Sidecar) { holder.MustAcquire(request) },
	} {
		t.Run(waiter, func(t *testing.T) {
			t.Parallel()
			w := harness.NewWorld(t)
			w.WithJobs("yield_after: 1s")
			q := &harness.JobQueue{World: w, Name: w.Queue + "-jobs"}
			holder := q.Replica()
			q.SendJobs("x")
			ch, jobs := harness.StartConsumer(holder, q.Name, 1)
			long := harness.ExpectNextJob(w, jobs, 0)

			q.AssertIdle(jobs, 3*time.Second)
			holder.MustPut("early", `{"target":"x"}`)
			require.Empty(t, w.LeaseHistory("x"), "the leases that have ended")

			require.NoError(t, ch.Cancel(long.ConsumerTag, false))
			getsTarget(q, holder)

			late, err := holder.Put("late", `{"target":"x"}`)
			require.NoError(t, err)
			assert.Equal(t, http.StatusForbidden, late.Code)
			w.Direct(http.MethodGet, "/late", "", http.StatusNotFound)
			assert.Contains(t, holder.StatusJSON(t), "(yield_after); its next attempt")
		})
	}
}

func TestJobTimeoutThatIsSetEndsAJobWithYieldAfter(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs("yield_after: 1h")
	q := &harness.JobQueue{World: w, Name: w.Queue + "-jobs"}
	q.SendJobs("x")
	_, jobs := harness.StartConsumer(q.Replica("FENCERIDER_JOB_TIMEOUT=4s"), q.Name, 1)

	harness.ExpectNextJob(w, jobs, 0)

	assert.True(t, harness.ExpectNextJob(w, jobs, 0).Redelivered)
}
