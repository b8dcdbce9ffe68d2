package e2e

import (
	"net/http"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

// The release admits the acknowledgement, and the sidecar dies before it has sent the frame.
func TestJobIsRetriedWhenItsSidecarDiesAfterTheRelease(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithPolicy("delivery.yaml")
	// With this TTL only a release frees the target within the test.
	a, b := w.Start("guarded", "FENCERIDER_TTL_DEFAULT=5m"), w.Start("guarded")
	a.WaitReady()
	b.WaitReady()
	harness.PublishJobs(w, w.Queue, "x")
	_, jobs := harness.StartConsumer(a, w.Queue, 1)
	job := harness.AwaitJob(w, jobs)
	written, err := harness.IncrementCounter(a, harness.DecodeJob(t, job), 0)
	require.NoError(t, err, "the job's write")
	require.Equal(t, http.StatusCreated, written.Code, "the job's write")
	a.ArmFailpoint("rabbit.after-begin")
	require.NoError(t, job.Ack(false))
	a.WaitForFailpoint("rabbit.after-begin")
	w.WaitForRelease("x")
	a.SignalAndWait(syscall.SIGKILL)
	finishOneJob(b)
	assertCounter(w, 2)
}
