package clients

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

const positionalPolicy = `version: 2
couch:
  rules: [{database: %s, key: by}]
rabbit:
  unmatched: pass
  acks: [{queue: %s-jobs, key: order.id}]
`

func TestCeleryTaskGetsTheLeaseOfAPositionalKey(t *testing.T) {
	withEachCelery(t, func(t *testing.T, worker harness.Library) {
		w := harness.NewWorld(t)
		w.WithLibraryJobs(harness.LibraryPolicy{}, nil)
		harness.MustWrite(t, w.Policy, fmt.Sprintf(positionalPolicy, w.DB, w.Queue))
		sidecar := w.Start("guarded", "FENCERIDER_TTL_DEFAULT=30s")
		sidecar.WaitReady()

		folder := "WORKER_FOLDER=" + t.TempDir()
		worker.Command[slices.Index(worker.Command, "celery_worker")] = "positional_tasks"
		worker.Command = append(worker.Command, "--beat")
		worker.Start(w, append(sidecar.WorkerEnv(), folder)...)
		producer := worker
		producer.Command = []string{worker.Command[0], "positional_tasks.py", "send"}
		producer.Start(w, folder)

		want := []string{
			"beat", "by-name", "head", "link", "part-1", "part-2", "callback",
			"first-try", "retry-by-keyword", "retry-by-position", "replacement", "no-lease",
		}
		leasetest.EventuallyIn(t, harness.FaultTimeout, "each task stores its document", func() bool { return len(w.Changes()) >= len(want) })
		var stored []string
		for _, c := range w.Changes() {
			stored = append(stored, c.By)
			assert.Positive(t, c.Token, c.By)
		}
		assert.ElementsMatch(t, want, stored)
	})
}
