package release

import (
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

// broadcasting is the last release that records no refusal, and whose waiters need a notice of every release.
const broadcasting = "v0.7.0"

// startReplica starts a sidecar whose leases outlast a busy machine's pauses.
func startReplica(w *harness.World, build string) *harness.Sidecar {
	s := w.Start(build, "FENCERIDER_TTL_DEFAULT=30s", "FENCERIDER_ARRIVAL_BOUND=5s")
	s.Ready()
	return s
}

// takeOneJob waits for a job, and leaves it unacknowledged.
func takeOneJob(s *harness.Sidecar) amqp091.Delivery {
	t, ch := s.World.T, s.Worker().Channel
	require.NoError(t, ch.Qos(1, 0, false))
	jobs, err := ch.Consume(s.World.Queue+"-jobs", "taker", false, false, false, false, nil)
	require.NoError(t, err)
	job := harness.Next(t, "a job", jobs)
	require.NoError(t, ch.Cancel("taker", false))
	return job
}

func TestHungJobYieldsToTheWaitersOfAReleasedSidecar(t *testing.T) {
	t.Parallel()
	for waiter, getsTarget := range map[string]func(old *harness.Sidecar){
		"a job": func(old *harness.Sidecar) {
			old.World.QueueJobs("a")
			takeOneJob(old)
		},
		"a caller": func(old *harness.Sidecar) { old.Acquired(`{"target_id":"a","wait_ms":25000}`) },
	} {
		t.Run(waiter, func(t *testing.T) {
			t.Parallel()
			w := harness.NewWorldOf(t, broadcasting)
			w.WithJobs()
			old := startReplica(w, broadcasting)
			w.WithJobs("yield_after: 1s")
			holder := startReplica(w, "plain")
			w.QueueJobs("a")
			takeOneJob(holder)

			getsTarget(old)

			assert.Contains(t, holder.Shows(t), "the limit from yield_after")
		})
	}
}
