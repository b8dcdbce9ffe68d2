package e2e

import (
	"fmt"
	"net/http"
	"os/exec"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestAcknowledgedJobRunsAgainAfterAnOutageOfCouchDB(t *testing.T) {
	t.Parallel()
	const doc = `{"_id":"result","target":"x"}`
	for name, c := range map[string]struct{ method, path, body string }{
		"put":           {http.MethodPut, "/result", doc},
		"bulk":          {http.MethodPost, "/_bulk_docs", `{"docs":[` + doc + `]}`},
		"without an id": {http.MethodPost, "", `{"target":"x"}`},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := harness.NewWorld(t)
			w.WithPolicy("delivery.yaml")
			couch, url := harness.Link(t, w.Couch)
			s := w.Start("plain", "FENCERIDER_COUCHDB_URL="+url, "FENCERIDER_REGISTRY_URL="+w.Couch.String(), "FENCERIDER_TTL_DEFAULT=30s")
			s.WaitReady()
			writes := func() int {
				answer, err := w.Do("http://"+s.Couch, c.method, c.path, c.body)
				require.NoError(t, err, "write")
				return answer.Code
			}

			harness.PublishJobs(w, w.Queue, "x", "x")
			_, jobs := harness.StartConsumer(s, w.Queue, 1)
			for _, repeats := range []bool{false, true} {
				d := harness.ExpectNextJob(w, jobs, 0)
				couch.SetDown(true)
				if code := writes(); code != http.StatusServiceUnavailable {
					t.Fatalf("the write gets %d without CouchDB", code)
				}
				couch.SetDown(false)
				if repeats {
					leasetest.Eventually(t, "the write is stored", func() bool { return writes() != http.StatusServiceUnavailable })
				}
				require.NoError(t, d.Ack(false), "acknowledge")
			}

			harness.ExpectNextJob(w, jobs, 1)
		})
	}
}

func TestRejectedJobRunsAgainOnlyAfterAnOutageOfCouchDB(t *testing.T) {
	t.Parallel()
	for name, rejects := range map[string]func(amqp091.Delivery) error{
		"reject":        func(d amqp091.Delivery) error { return d.Reject(false) },
		"multiple nack": func(d amqp091.Delivery) error { return d.Nack(true, false) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := harness.NewWorld(t)
			w.WithPolicy("delivery.yaml")
			const validation = `{"validate_doc_update":"function (doc) { if (doc._id == 'bad') doc.a.b }"}`
			w.Direct(http.MethodPut, "/_design/v", validation, http.StatusCreated)
			couch, url := harness.Link(t, w.Couch)
			s := w.Start("plain", "FENCERIDER_COUCHDB_URL="+url, "FENCERIDER_REGISTRY_URL="+w.Couch.String(), "FENCERIDER_TTL_DEFAULT=30s")
			s.WaitReady()
			writes := func(id string) int {
				answer, err := s.Put(id, `{"target":"x"}`)
				require.NoError(t, err)
				return answer.Code
			}
			harness.PublishJobs(w, w.Queue, "x", "x", "x")
			_, jobs := harness.StartConsumer(s, w.Queue, 1)

			d := harness.ExpectNextJob(w, jobs, 0)
			couch.SetDown(true)
			require.Equal(t, http.StatusServiceUnavailable, writes("first-run"))
			require.NoError(t, rejects(d))
			harness.WaitForJobStatus(s, "when CouchDB responds again")

			couch.SetDown(false)
			d = harness.ExpectNextJob(w, jobs, 0)
			require.Equal(t, http.StatusCreated, writes("second-run"))
			require.NoError(t, d.Ack(false))
			w.Direct(http.MethodGet, "/second-run", "", http.StatusOK)

			d = harness.ExpectNextJob(w, jobs, 1)
			require.Equal(t, http.StatusInternalServerError, writes("bad"))
			require.NoError(t, rejects(d))
			harness.ExpectNextJob(w, jobs, 2)
		})
	}
}

// cutRegistryBetweenJobs does one of two jobs, and makes the registry unreachable before it acknowledges that job.
func cutRegistryBetweenJobs(t *testing.T, w *harness.World) (*harness.Sidecar, *leasetest.Link, <-chan amqp091.Delivery) {
	t.Helper()
	w.WithJobs()
	registry, url := harness.Link(t, w.Couch)
	s := w.Start("plain", "FENCERIDER_REGISTRY_URL="+url, "FENCERIDER_TTL_DEFAULT=30s")
	s.WaitReady()
	w.QueueJobs("x", "x")
	_, jobs := harness.StartConsumer(s, w.Queue+"-jobs", 1)
	first := harness.AwaitJob(w, jobs)
	s.MustPut("x", `{"target":"x"}`)
	registry.SetDown(true)
	require.NoError(t, first.Ack(false))
	return s, registry, jobs
}

func TestJobsContinueWhileTheRegistryIsUnreachable(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	s, _, jobs := cutRegistryBetweenJobs(t, w)
	harness.AwaitJob(w, jobs)
	s.MustPut("y", `{"target":"x"}`)
}

func TestOnlyTheFirstJobOfAShardWaitsForTheRegistry(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithPolicy("delivery.yaml")
	registry, url := harness.Link(t, w.Couch)
	s := w.Start("plain", "FENCERIDER_REGISTRY_URL="+url, "FENCERIDER_TTL_DEFAULT=30s")
	s.WaitReady()
	_, jobs := harness.StartConsumer(s, w.Queue, 1)
	runsNewKeys := func(prefix string, n int) {
		for i := range n {
			harness.PublishJobs(w, w.Queue, fmt.Sprint(prefix, i))
			require.NoError(t, harness.AwaitJob(w, jobs).Ack(false))
		}
	}

	registry.SetDown(true)
	harness.PublishJobs(w, w.Queue, "first")
	harness.WaitForJobStatus(s, "failed to acquire the lease")

	registry.SetDown(false)
	require.NoError(t, harness.AwaitJob(w, jobs).Ack(false))
	runsNewKeys("each-shard-", 100)

	registry.SetDown(true)
	runsNewKeys("new-", 20)
}

func TestNoJobOfFormat2IsDeliveredWhileTheRegistryIsUnreachable(t *testing.T) {
	t.Parallel()
	w := harness.NewStore(t).WorldWithFormat(2)
	s, registry, jobs := cutRegistryBetweenJobs(t, w)

	leasetest.Eventually(t, "the job waits for the registry", func() bool {
		waits := strings.Contains(s.StatusJSON(t), "failed to acquire the lease")
		select {
		case <-jobs:
			t.Fatal("the worker gets a job that cannot write")
		default:
		}
		return waits
	})

	registry.SetDown(false)
	harness.AwaitJob(w, jobs)
	s.MustPut("y", `{"target":"x"}`)
}

func TestTimedOutJobGetsALongerTimeout(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	s := w.Start("plain", "FENCERIDER_LEND_HOLD=3s")
	s.WaitReady()

	w.QueueJobs("x")
	_, jobs := harness.StartConsumer(s, w.Queue+"-jobs", 1)
	first := harness.AwaitJob(w, jobs)
	w.WaitForRelease("x")

	const limit = "exceeded its timeout of 3s (FENCERIDER_LEND_HOLD)"
	if r, err := s.Put("x", `{"target":"x"}`); err != nil || r.Header.Get("Fencerider-Code") != "lease_lost" || !strings.Contains(r.Body, limit) {
		t.Errorf("the refusal does not name the limit: %v %+v", err, r)
	}
	harness.WaitForJobStatus(s, limit)
	leasetest.Eventually(t, "the log and `why` name the limit", func() bool {
		_, why := harness.ExitCode(w.Command(harness.ClientSettings(s), "why", "x"))
		return strings.Contains(why, limit) && strings.Contains(s.Logs(), limit)
	})

	require.NoError(t, first.Ack(false), "acknowledge")
	harness.AwaitJob(w, jobs)
	if status := s.StatusJSON(t); !strings.Contains(status, "the timeout is extended to 9s") {
		t.Errorf("the retry has no more time: %s", status)
	}
}

// TestJobThatHasOnlyWaitedIsNotRedelivered: frameworks take that flag for a failed attempt.
func TestJobThatHasOnlyWaitedIsNotRedelivered(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithPolicy("delivery.yaml")
	a, b := w.Start("plain", "FENCERIDER_TTL_DEFAULT=30s"), w.Start("plain")
	a.WaitReady()
	b.WaitReady()

	harness.PublishJobs(w, w.Queue, "x", "x")
	first, jobs := harness.StartConsumer(a, w.Queue, 1)
	running := harness.ExpectNextJob(w, jobs, 0)
	second, _ := harness.StartConsumer(b, w.Queue, 1)
	leasetest.Eventually(t, "the store knows of the waiting job", func() bool {
		n, err := w.Admin.Do(t.Context(), w.Admin.B().Exists().Key(w.ValkeyKeys("turns", harness.Identity(t, "x"))...).Build()).AsInt64()
		return err == nil && n > 0
	})

	if err := second.Close(); err != nil || running.Ack(false) != nil {
		t.Fatalf("end the second worker, and the first job: %v", err)
	}
	if harness.ExpectNextJob(w, jobs, 1).Redelivered {
		t.Error("a job that no worker has had is redelivered")
	}

	_ = first.Close()
	if _, jobs = harness.StartConsumer(b, w.Queue, 1); !harness.ExpectNextJob(w, jobs, 1).Redelivered {
		t.Error("a job that a worker has had is not redelivered")
	}
}

func TestStaleAttemptEndsWithItsWorkerProcess(t *testing.T) {
	t.Parallel()
	leasetest.RequireTool(t, "amqp-consume", "--help")
	w := harness.NewWorld(t)
	w.WithPolicy("delivery.yaml")
	a, b := w.Start("plain"), w.Start("plain")
	a.WaitReady()
	b.WaitReady()

	harness.PublishJobs(w, w.Queue, "x")
	address := strings.TrimSuffix(harness.WithHost(w.AMQP, a.AMQP), "/")
	// The job kills its worker.
	_ = exec.CommandContext(t.Context(), "amqp-consume", "-u", address, "-q", w.Queue, "--", "sh", "-c", "kill -9 $PPID").Run()
	finishOneJob(b)

	harness.PublishJobs(w, w.Queue, "x")
	finishOneJob(a)
	assertCounter(w, 2)
}

func TestConflictDoesNotClearARefusedWrite(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithPolicy("delivery.yaml")
	couch, url := harness.Link(t, w.Couch)
	s := w.Start("plain", "FENCERIDER_COUCHDB_URL="+url, "FENCERIDER_REGISTRY_URL="+w.Couch.String(), "FENCERIDER_TTL_DEFAULT=30s")
	s.WaitReady()
	w.Direct(http.MethodPut, "/x", `{"target":"x"}`, http.StatusCreated)

	harness.PublishJobs(w, w.Queue, "x", "x")
	_, jobs := harness.StartConsumer(s, w.Queue, 1)
	d := harness.ExpectNextJob(w, jobs, 0)

	for _, code := range []int{http.StatusServiceUnavailable, http.StatusConflict} {
		couch.SetDown(code == http.StatusServiceUnavailable)
		leasetest.Eventually(t, fmt.Sprint("the write gets ", code), func() bool {
			answer, err := s.Put("x", `{"target":"x"}`)
			return err == nil && answer.Code == code
		})
	}

	require.NoError(t, d.Ack(false), "acknowledge")
	harness.ExpectNextJob(w, jobs, 0)
}
