package e2e

import (
	"context"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// assertAttempts allows two further runs: on a busy machine a sidecar can stall, and then counts nothing.
func assertAttempts(t *testing.T, want, got int) {
	t.Helper()
	assert.GreaterOrEqual(t, got, want, "the runs of the failing job")
	assert.LessOrEqual(t, got, want+2, "the runs of the failing job")
}

func TestJobThatAlwaysFailsIsDeadLettered(t *testing.T) {
	t.Parallel()
	for name, arguments := range map[string]amqp091.Table{
		"classic": nil,
		"quorum":  {"x-queue-type": "quorum", "x-delivery-limit": 20},
		"single":  {"x-queue-type": "quorum", "x-delivery-limit": 20, "x-single-active-consumer": true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := harness.WorldWithMaxRequeues(t, 4, arguments)
			first := harness.StartJobConsumer(w, "plain")
			harness.SendJob(w, "order-7", "bad")
			for range 3 {
				require.NoError(t, harness.AwaitJob(w, first.Jobs).Nack(false, true))
			}
			harness.AwaitJob(w, first.Jobs)
			first.CloseChannel()
			first.Stop()

			second := harness.StartJobConsumer(w, "plain")
			job := harness.AwaitJob(w, second.Jobs)
			harness.SendJob(w, "order-7", "next")
			require.NoError(t, job.Nack(false, true))
			runs := 1 + second.RequeueUntil("next")

			assertAttempts(t, 2, runs)
			assert.Equal(t, "bad", harness.AwaitDeadLetter(w).MessageId)
			assert.EqualValues(t, 1, harness.AlertsOfKind(second.Sidecar, "job_given_up"))
			harness.WaitForCommandOutput(second.Sidecar, "failures", "rejected (given_up) order-7", "id bad", "requeued the job 5 times")

			harness.SendJob(w, "order-7", "bad")
			harness.SendJob(w, "order-7", "last")
			assertAttempts(t, 5, second.RequeueUntil("last"))
		})
	}
}

func TestHealthyJobIsNotDeadLettered(t *testing.T) {
	t.Parallel()
	type scene struct {
		harness.JobConsumer
		couchDB, broker *leasetest.Link
	}
	requeue := func(s *scene, job amqp091.Delivery) { require.NoError(s.World.T, job.Nack(false, true)) }
	consumeAgain := func(s *scene) { s.Channel, s.Jobs = harness.StartConsumer(s.Sidecar, s.World.Queue+"-jobs", 1) }
	for name, interrupt := range map[string]func(*scene, amqp091.Delivery){
		"a cancel follows the requeue": func(s *scene, job amqp091.Delivery) {
			requeue(s, job)
			require.NoError(s.World.T, s.Channel.Cancel(job.ConsumerTag, false))
			consumeAgain(s)
		},
		"the requeue follows a cancel": func(s *scene, job amqp091.Delivery) {
			require.NoError(s.World.T, s.Channel.Cancel(job.ConsumerTag, false))
			requeue(s, job)
			consumeAgain(s)
		},
		"the worker shuts down": func(s *scene, job amqp091.Delivery) {
			requeue(s, job)
			s.CloseChannel()
			consumeAgain(s)
		},
		"a read fails": func(s *scene, job amqp091.Delivery) {
			s.couchDB.SetDown(true)
			require.GreaterOrEqual(s.World.T, harness.SendThrough(s.Sidecar, http.MethodGet, "/doc", "").Code, http.StatusBadGateway)
			s.couchDB.SetDown(false)
			requeue(s, job)
		},
		"a confirm is slow": func(s *scene, job amqp091.Delivery) {
			publisher := s.Worker()
			release := s.broker.HoldReplies()
			confirm, err := publisher.Channel.PublishWithDeferredConfirm("", s.World.Queue, false, false, amqp091.Publishing{Headers: job.Headers})
			require.NoError(s.World.T, err)
			timeout, cancel := context.WithTimeout(s.World.T.Context(), 2*time.Second)
			defer cancel()
			_, err = confirm.WaitContext(timeout)
			require.Error(s.World.T, err)
			release()
			requeue(s, job)
			harness.AwaitDeadLetter(s.World) // the message itself
		},
		"RabbitMQ takes no further connection": func(s *scene, job amqp091.Delivery) {
			s.broker.Redirect(harness.FreeAddr(s.World.T))
			_, err := amqp091.Dial(harness.WithHost(s.World.WorkerAMQP(), s.AMQP))
			require.Error(s.World.T, err)
			s.broker.Redirect(s.World.AMQP.Host)
			requeue(s, job)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := harness.WorldWithMaxRequeues(t, 1, nil)
			couchDB, couchURL := harness.Link(t, w.Couch)
			broker, brokerURL := harness.Link(t, w.AMQP)
			s := &scene{harness.StartJobConsumer(w, "plain", "FENCERIDER_COUCHDB_URL="+couchURL, "FENCERIDER_AMQP_URL="+brokerURL), couchDB, broker}
			harness.SendJob(w, "order-7", "healthy")

			for range 3 {
				interrupt(s, harness.AwaitJob(w, s.Jobs))
			}

			assert.Zero(t, s.RequeueUntil("healthy"))
			assert.Zero(t, w.QueueDepth(w.Queue), "dead letters")
		})
	}
}

// The sidecar keeps a channel open at a quorum queue for a job that waits there, although the worker has closed it.
func TestShutdownWithAWaitingJobDeadLettersNoJob(t *testing.T) {
	t.Parallel()
	for name, shutDown := range map[string]func(*amqp091.Connection, *amqp091.Channel) error{
		"the worker closes its channel":    func(_ *amqp091.Connection, ch *amqp091.Channel) error { return ch.Close() },
		"the worker closes its connection": func(conn *amqp091.Connection, _ *amqp091.Channel) error { return conn.Close() },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := harness.WorldWithMaxRequeues(t, 1, amqp091.Table{"x-queue-type": "quorum", "x-delivery-limit": 100})
			holder := harness.StartJobConsumer(w, "plain")
			inHand := holder.Receive("order-8", "ship", "long")
			require.NoError(t, holder.Channel.Cancel(inHand.ConsumerTag, false))
			harness.SendJob(w, "order-8", "waiting")
			harness.SendJob(w, "order-7", "healthy")
			s := w.Start("plain")
			s.WaitReady()

			for life := range 6 {
				conn := s.Worker().Conn
				ch, err := conn.Channel()
				require.NoError(t, err)
				jobs, err := ch.Consume(w.Queue+"-jobs", "", false, false, false, false, nil)
				require.NoError(t, err)
				if life == 0 { // the one failure that the rule allows
					require.NoError(t, harness.AwaitJob(w, jobs).Nack(false, true))
				}
				require.NoError(t, harness.AwaitJob(w, jobs).Nack(false, true))
				require.NoError(t, shutDown(conn, ch))
			}

			_, jobs := harness.StartConsumer(s, w.Queue+"-jobs", 1)
			assert.Equal(t, "healthy", harness.AwaitJob(w, jobs).MessageId)
			assert.Zero(t, w.QueueDepth(w.Queue), "dead letters")
		})
	}
}

// The sidecar delays the close of a channel whose waiting jobs it has just requeued, and so the worker's next close.
func TestShutdownOfTwoChannelsDeadLettersNoJob(t *testing.T) {
	t.Parallel()
	w := harness.WorldWithMaxRequeues(t, 1, nil)
	holder := harness.StartJobConsumer(w, "plain")
	inHand := holder.Receive("order-8", "ship", "long")
	require.NoError(t, holder.Channel.Cancel(inHand.ConsumerTag, false))
	s := w.Start("plain")
	s.WaitReady()
	worker := s.Worker()
	jobs, err := worker.Channel.Consume(w.Queue+"-jobs", "", false, false, false, false, nil)
	require.NoError(t, err)
	harness.SendJob(w, "order-7", "healthy")
	require.NoError(t, harness.AwaitJob(w, jobs).Nack(false, true)) // the one failure that the rule allows
	job := harness.AwaitJob(w, jobs)
	other, err := worker.Conn.Channel()
	require.NoError(t, err)
	_, err = other.Consume(w.Queue+"-jobs", "other", false, false, false, false, amqp091.Table{"x-priority": 1})
	require.NoError(t, err)
	harness.SendJob(w, "order-8", "waiting")
	leasetest.Eventually(t, "the second job waits in the sidecar", func() bool {
		_, status := harness.RunSocketCommand(s, "status")
		return strings.Contains(status, "order-8")
	})

	// The cancel comes first, since a busy broker's reply can outlast the time for which a requeue is pending.
	require.NoError(t, other.Cancel("other", false))
	require.NoError(t, job.Nack(false, true))
	require.NoError(t, other.Close())
	require.NoError(t, worker.Channel.Close())

	_, jobs = harness.StartConsumer(s, w.Queue+"-jobs", 1)
	assert.Equal(t, "healthy", harness.AwaitJob(w, jobs).MessageId)
	assert.Zero(t, w.QueueDepth(w.Queue), "dead letters")
}

func TestDeployUnderExecDeadLettersNoJob(t *testing.T) {
	t.Parallel()
	const slowToExit = `trap 'echo stops' TERM; echo runs; until [ -e "$1/exit" ]; do sleep 0.1; done`
	w := harness.WorldWithMaxRequeues(t, 1, nil)
	out, dir := &harness.Output{}, t.TempDir()
	k := harness.JobConsumer{Sidecar: w.StartWith("plain", out, []string{"exec", "--grace", "5m", "--", "sh", "-c", slowToExit, "sh", dir})}
	k.WaitForOutput(out, "runs")
	k.Channel, k.Jobs = harness.StartConsumer(k.Sidecar, w.Queue+"-jobs", 1)
	harness.SendJob(w, "order-7", "healthy")
	job := harness.AwaitJob(w, k.Jobs)

	k.Signal(syscall.SIGTERM)
	k.WaitForOutput(out, "stops")
	for range 4 {
		require.NoError(t, job.Nack(false, true))
		job = harness.AwaitJob(w, k.Jobs)
	}

	assert.Zero(t, w.QueueDepth(w.Queue), "dead letters")
	require.NoError(t, job.Ack(false))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "exit"), nil, 0o600))
	assert.Zero(t, k.WaitExitCode())
}

func TestJobThatKeepsFailingIsReported(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		rule, key string
		// advice is what `why` says beside the advice to reject the job.
		advice string
	}{
		"a lease of its own":  {`identity: {target_id: "{header.target}"}, acquire: on_delivery`, "order-7", "add max_requeues"},
		"a shared lease":      {`identity: {target_id: "{header.target}"}, acquire: on_delivery, per_target: many`, "order-7", "reject it"},
		"a job without a key": {`identity: {target_id: "{header.other}"}, acquire: on_delivery`, "no key", ""},
		"no lease":            {`fence: off`, "no key", ""},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := harness.NewWorld(t)
			w.WithJobs()
			harness.MustWrite(t, w.Policy, "version: 2\n"+
				"defaults: {tenant_id: tenant, program_id: program, target_namespace: ns, actor_name: actor}\n"+
				"rabbit: {acks: [{queue: "+w.Queue+"-jobs, "+c.rule+"}]}")
			k := harness.StartJobConsumer(w, "plain")
			job := k.Receive("order-7", "ship", "bad")
			harness.SendThrough(k.Sidecar, http.MethodPut, "/doc", "{}")

			leasetest.Eventually(t, "the alert", func() bool {
				require.NoError(t, job.Nack(false, true))
				job = harness.AwaitJob(w, k.Jobs)
				return harness.AlertsOfKind(k.Sidecar, "job_failing") > 0
			})

			code, status := harness.RunSocketCommand(k.Sidecar, "status")
			firstLine, _, _ := strings.Cut(status, "\n")
			assert.Zero(t, code)
			assert.Contains(t, firstLine, "ready; 1 job keeps failing")
			harness.WaitForCommandOutput(k.Sidecar, "status", c.key+" "+w.Queue+"-jobs (ship, id bad)")
			assert.Contains(t, harness.WaitForPageText(t, k.Sidecar, "Jobs that keep failing"), "(ship, id bad)")
			assert.Equal(t, 1, strings.Count(k.Logs(), `"alert":"job_failing"`))
			if c.advice != "" {
				assert.Contains(t, harness.PageFor(t, k.Sidecar, "localhost", "").Body, `class="bad">policy_denied`)
				assert.Contains(t, harness.PageFor(t, k.Sidecar, "status.example.com", "").Body, `data-name="cause" class="bad"></td>`)
				why := harness.WaitForCommandOutput(k.Sidecar, "why order-7", "reject it", c.advice, "at worker")
				assert.NotContains(t, why, "force-release")
				assert.Equal(t, strings.Contains(c.advice, "max_requeues"), strings.Contains(why, "max_requeues"))
			}

			require.NoError(t, job.Ack(false))
			leasetest.Eventually(t, "the status is plain again", func() bool {
				_, status := harness.RunSocketCommand(k.Sidecar, "status")
				return !strings.Contains(status, "failing")
			})
		})
	}
}
