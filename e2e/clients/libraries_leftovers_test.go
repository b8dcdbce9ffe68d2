package clients

import (
	"net/http"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// putWithoutLeaseID creates a document for the key a, as a thread that ignores the lease ID does,
// and returns the HTTP status.
func (x *fixture) putWithoutLeaseID(id string) int {
	x.T.Helper()
	r, err := x.sidecar.Put(id, `{"target":"a"}`)
	require.NoError(x.T, err)
	return r.Code
}

// interruptAndRetry has a job write without its lease ID, lose its lease, and finish its retry.
func (x *fixture) interruptAndRetry() {
	x.T.Helper()
	first, retry := x.job("a")
	require.Equal(x.T, http.StatusCreated, x.putWithoutLeaseID("first"))
	first.RequireInterruptedBy(x.revoke)
	first.End()

	second := retry()
	require.Equal(x.T, http.StatusCreated, x.putWithoutLeaseID("retry"))
	second.End()
	x.WaitForRelease("a")
}

func TestLeftoverThreadOverwritesNoLaterJob(t *testing.T) {
	t.Parallel()
	for name, flags := range map[string][]string{"aio-pika": nil, "Node": nil, "Go": nil, "Celery": {"-P", "threads"}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			library := harness.InstallLibrary(t, name)
			x := newFixture(t, library, libraryScenario{flags: flags})
			x.interruptAndRetry()

			next := x.worker.SendControlled(harness.LibraryJob{Target: "a"})
			leasetest.Eventually(t, "the next job is delivered or held back", func() bool {
				status := x.sidecar.StatusJSON(t)
				return strings.Contains(status, "blocked by a stale attempt") || strings.Contains(status, `"state":"in_hand"`)
			})
			assert.Equal(t, http.StatusForbidden, x.putWithoutLeaseID("leftover"))
			x.Direct(http.MethodGet, "/leftover", "", http.StatusNotFound)
			require.Contains(t, x.sidecar.StatusJSON(t), "may have left a thread running")
			leasetest.Eventually(t, "why explains the wait", func() bool {
				_, out := x.sidecar.RunCommand("why", "a")
				return strings.Contains(out, "may have left a thread running")
			})

			otherKey, _ := x.job("b")
			x.requireWriteAccepted(otherKey, "b")

			replica := x.Start("guarded")
			replica.WaitReady()
			library.Command = append(library.Command, flags...)
			library.Start(x.World, replica.WorkerEnv()...)
			x.requireWriteAccepted(next(), "a")
			assert.Equal(t, http.StatusForbidden, x.putWithoutLeaseID("leftover"))
		})
	}
}

func TestHeldBackKeyDoesNotStallItsQueue(t *testing.T) {
	t.Parallel()
	const prefetch = 16
	for name, scenario := range map[string]libraryScenario{
		"no look-ahead":                        {policy: harness.LibraryPolicy{Queue: "look_ahead: 0, look_past: 0"}},
		"an undeclared single active consumer": {queue: amqp091.Table{"x-single-active-consumer": true}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			x := newFixture(t, harness.InstallLibrary(t, "Node"), scenario)
			x.interruptAndRetry()
			next := x.worker.SendControlled(harness.LibraryJob{Target: "a"})
			for range prefetch - 1 {
				x.worker.SendControlled(harness.LibraryJob{Target: "a"})
			}
			otherKey := x.worker.SendControlled(harness.LibraryJob{Target: "b"})

			next().End()

			x.requireWriteAccepted(otherKey(), "b")
		})
	}
}

func TestCeleryTaskWhoseProcessExitsHoldsBackNoJob(t *testing.T) {
	t.Parallel()
	x := newFixture(t, harness.InstallLibrary(t, "Celery"), libraryScenario{flags: []string{"-c", "1"}})
	x.interruptAndRetry()

	next, _ := x.job("a")

	x.requireWriteAccepted(next, "a")
}
