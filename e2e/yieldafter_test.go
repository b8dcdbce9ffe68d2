package e2e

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
	for waiter, getsTarget := range map[string]func(q *jobQueue, holder *harness.Sidecar){
		"a job at another replica": func(q *jobQueue, _ *harness.Sidecar) {
			_, jobs := startConsumer(q.replica(), q.name, 2)
			q.send("x")
			awaitJob(q.World, jobs)
		},
		"a caller at another replica":  func(q *jobQueue, _ *harness.Sidecar) { q.replica().MustAcquire(request) },
		"a caller at the same replica": func(_ *jobQueue, holder *harness.Sidecar) { holder.MustAcquire(request) },
	} {
		t.Run(waiter, func(t *testing.T) {
			t.Parallel()
			w := harness.NewWorld(t)
			w.WithJobs("yield_after: 1s")
			q := &jobQueue{World: w, name: w.Queue + "-jobs"}
			holder := q.replica()
			q.send("x")
			ch, jobs := startConsumer(holder, q.name, 1)
			long := expectNextJob(w, jobs, 0)

			q.assertIdle(jobs, 3*time.Second)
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
	q := &jobQueue{World: w, name: w.Queue + "-jobs"}
	q.send("x")
	_, jobs := startConsumer(q.replica("FENCERIDER_JOB_TIMEOUT=4s"), q.name, 1)

	expectNextJob(w, jobs, 0)

	assert.True(t, expectNextJob(w, jobs, 0).Redelivered)
}
