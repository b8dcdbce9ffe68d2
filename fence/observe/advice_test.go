package observe

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

// adviser keeps the latest advice. Its worker always has a job without a lease.
type adviser struct{ latest string }

func (*adviser) WorkerJobs(leaseclient.Identity) policy.WorkerJobs {
	return policy.WorkerJobs{Unleased: true}
}
func (a *adviser) Advise(w jobs.FailedWrite) { a.latest = w.Hint.String() }

// adviceFor makes a write that would be refused, and returns its advice.
func (w *worker) adviceFor(t *testing.T, database, id string) string {
	t.Helper()
	a := &adviser{}
	w.o.opts.Jobs = a
	d, _ := w.policy.ResolveDocument(policy.DocumentWrite{Database: database, ID: id, Doc: []byte("{}"), Creates: true})
	_, refusal := w.leaseFor(d)
	require.Error(t, refusal)
	w.o.Advise(jobs.Write{Decision: d, Leases: w.o, Creates: true}, refusal)
	return a.latest
}

func TestLateWriteOfAStaleAttemptGetsNoAdvice(t *testing.T) {
	for name, lose := range map[string]func(*Channel){"a closed channel": (*Channel).Close, "basic.recover": (*Channel).Requeue} {
		w := newWorker(t, byID)
		for n := range 1000 {
			w.job(fmt.Sprint([]int{n}))
		}

		lose(w.Channel)
		w.job(`["next"]`)
		w.now = w.now.Add(time.Hour)

		assert.Empty(t, w.adviceFor(t, "named", "0"), name)
		assert.Contains(t, w.adviceFor(t, "named", "foreign"), "acquire: on_write", name)
	}
}

func TestWriteOfJobAtWorkerGetsNoAdviceWhileStaleAttemptMayRun(t *testing.T) {
	w := newWorker(t, byID)
	w.job("[1]")

	w.Close()
	assert.Empty(t, w.adviceFor(t, "hand", "x"))

	w.now = w.now.Add(w.o.opts.Timeouts.Timeout)
	assert.Contains(t, w.adviceFor(t, "hand", "x"), "unleased_writes: pass")
}

func TestAcknowledgedJobIsNotStale(t *testing.T) {
	w := newWorker(t, byID)
	w.job("[1]")

	w.Acknowledge(1, false)
	w.Close()

	assert.NotEmpty(t, w.adviceFor(t, "named", "1"))
	assert.NotEmpty(t, w.adviceFor(t, "hand", "x"))
}

func TestNewWorkerHasNoStaleAttempt(t *testing.T) {
	w := newWorker(t, byID)
	w.job("[1]")
	w.Close()

	w.o.ForgetStaleAttempts()

	assert.NotEmpty(t, w.adviceFor(t, "named", "1"))
	assert.NotEmpty(t, w.adviceFor(t, "hand", "x"))
}
