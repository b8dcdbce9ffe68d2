package manual

import (
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

const pageOfDeadLetters = "docs/dead-letter-queues.md"

const tasksThatMayFail = `
import os, time, celery, fencerider, kombu, shop
app = celery.Celery('tasks', broker=os.environ['AMQP_URL'])
app.conf.update(task_queues=[kombu.Queue(shop.QUEUE, kombu.Exchange(''), shop.QUEUE, no_declare=True)], task_default_queue=shop.QUEUE)
app.conf.update(task_acks_late=True, task_reject_on_worker_lost=True, worker_enable_remote_control=False, worker_proc_alive_timeout=120)
# Before 5.5, Celery asks for a prefetch of the whole channel, which a quorum queue refuses.
kombu.Connection.qos_semantics_matches_spec = True

@app.task(autoretry_for=(Exception,), max_retries=1, default_retry_delay=0)
def ship(order_id: str) -> None:
    print('starts ' + order_id)
    shop.count(order_id)

@app.task(time_limit=1)
def hang(order_id: str) -> None:
    time.sleep(600)
`

// deadLetterUser creates one user for all tests. It has no permission on a queue of dead letters.
var deadLetterUser sync.Once

// deadLetterShop has the policy of the orders, and the user of deploy/rabbitmq/setup.sh.
type deadLetterShop struct {
	*terminal
	dead string
}

func newDeadLetterShop(t *testing.T, queueArguments func(queue string) amqp091.Table) deadLetterShop {
	t.Helper()
	x := newTerminal(t)
	s := deadLetterShop{x, x.Queue + ".dead"}
	_, err := x.Channel.QueueDelete(x.Queue, false, false, false)
	require.NoError(t, err)
	_, err = x.Channel.QueueDeclare(x.Queue, true, false, false, false, queueArguments(x.Queue))
	require.NoError(t, err)
	t.Cleanup(func() { _, _ = x.Channel.QueueDelete(s.dead, false, false, false) })

	root, err := os.Getwd()
	require.NoError(t, err)
	x.env = append(x.env, "PYTHONPATH=leaseclient/python:deploy/examples/orders:"+os.Getenv("PYTHONPATH"),
		"RABBITMQCTL="+root+"/deploy/services.sh ctl "+leasetest.Service(t, "FENCERIDER_TEST_SERVICES_DIR"),
		"COUCHDB_URL="+x.Couch.String(), "AMQP_URL=amqp://letters:secret@"+x.AMQP.Host)
	deadLetterUser.Do(func() {
		x.write("password", "secret")
		x.start(`CELERY=true SIDECAR_USER=letters SIDECAR_PASSWORD_FILE=password ` + root + `/deploy/rabbitmq/setup.sh 'amq\.topic' 'q_[^.]*'`).expectExit(0)
	})
	s.runStep("Configure a dead-letter queue")
	return s
}

func ofType(kind string) func(string) amqp091.Table {
	return func(string) amqp091.Table { return amqp091.Table{"x-queue-type": kind} }
}

func retryingByItself(queue string) amqp091.Table {
	return amqp091.Table{"x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue}
}

// runStep runs the commands of a step, which must print some texts.
func (s deadLetterShop) runStep(step string, texts ...string) {
	s.T.Helper()
	s.start(s.commandsOf(step)).expectExit(0, texts...)
}

// commandsOf returns the first commands of a step, for this shop's queue and broker.
func (s deadLetterShop) commandsOf(step string) string {
	s.T.Helper()
	return strings.NewReplacer(" jobs", " "+s.Queue, "rabbit.internal:5672", s.AMQP.Host).Replace(s.codeBlocks(pageOfDeadLetters, step)[0])
}

// work starts a worker. The policy's key is misspelt in the rule that ends with a text, if that is not empty.
func (s deadLetterShop) work(worker, wrongRule string) *script {
	policy := s.read(s.dir + "/deploy/examples/orders/policy.yaml")
	if wrongRule != "" {
		policy = strings.Replace(policy, wrongRule+", key: order_id", wrongRule+", key: orderid", 1)
	}
	s.write("policy.yaml", policy)
	return s.start("fencerider dev --policy policy.yaml -- " + worker)
}

// queueDepth counts a queue's messages that no worker has.
func (s deadLetterShop) queueDepth(queue string) int {
	q, err := s.Channel.QueueDeclarePassive(queue, true, false, false, false, nil)
	require.NoError(s.T, err)
	return q.Messages
}

func (s deadLetterShop) awaitDeadLetters(n int) {
	s.T.Helper()
	leasetest.Eventually(s.T, fmt.Sprint(n, " jobs are dead letters"), func() bool { return s.queueDepth(s.dead) == n })
}

// celery writes an application with the page's line, and returns its worker's command.
func (s deadLetterShop) celery(python string) string {
	printed := strings.Join(s.codeBlocks(pageOfDeadLetters, "Celery"), "\n")
	s.write("tasks.py", tasksThatMayFail+strings.TrimSpace(printed))
	return python + " -m celery -A tasks worker -c 1 --without-mingle --without-gossip --without-heartbeat"
}

func (s deadLetterShop) sendTask(task, order string) {
	require.NoError(s.T, s.Channel.Publish("", s.Queue, false, false, amqp091.Publishing{
		ContentType: "application/json", Headers: amqp091.Table{"task": "tasks." + task, "id": order},
		Body: fmt.Appendf(nil, `[[],{"order_id":%q},{}]`, order),
	}))
}

// checkRecoveryFromWrongPolicy sends two jobs, each of which fails after some runs. It returns the worker with the right policy.
func (s deadLetterShop) checkRecoveryFromWrongPolicy(worker, wrongRule string, runs int, send func(order string)) *script {
	send("order-7")
	send("order-8")
	wrong := s.work(worker, wrongRule)
	s.awaitDeadLetters(2)

	s.runStep("Resend all jobs", "dead letters: 2", "jobs resent: 2")
	s.awaitDeadLetters(2)
	wrong.stop()
	assert.Equal(s.T, 2*(runs+1), strings.Count(wrong.out.String(), "starts order-"), "runs under the wrong policy")
	assert.Contains(s.T, wrong.out.String(), pageOfDeadLetters, "the advice of lost_result")

	right := s.work(worker, "")
	s.runStep("Resend all jobs", "jobs resent: 2")
	s.checkStamped("order-7", `"count":1`)
	s.checkStamped("order-8", `"count":1`)

	s.start("fencerider dev revoke").expectExit(0)
	send("order-9")
	right.waitForOutput("released (key order-9, token 2)")
	s.checkStamped("order-9", `"count":1`)
	assert.Zero(s.T, s.queueDepth(s.dead), "a run that only loses its lease is a dead letter")
	return right
}

// checkDeadLetteredAfter waits for the runs of a refused job, and checks that it does not come back.
func (s deadLetterShop) checkDeadLetteredAfter(runs int, worker string) {
	wrong := s.work(worker, `"*"`)
	started := func() int { return strings.Count(wrong.out.String(), "starts order-") }
	leasetest.Eventually(s.T, "each run has ended", func() bool {
		return started() >= runs && strings.Count(wrong.out.String(), "a result is lost") >= runs
	})
	wrong.stop()

	assert.Equal(s.T, runs, started())
	assert.Zero(s.T, s.queueDepth(s.Queue))
}

func TestDeadLettersOfCeleryAsPrinted(t *testing.T) {
	pythons := harness.Pythons(t)
	delete(pythons, "celery-5.5")
	t.Parallel()
	for version, python := range pythons {
		for _, kind := range []string{"classic", "quorum"} {
			t.Run(version+"/"+kind, func(t *testing.T) {
				t.Parallel()
				s := newDeadLetterShop(t, ofType(kind))
				wrongRule := map[string]string{"classic": s.Queue, "quorum": `"*"`}[kind]
				worker := s.checkRecoveryFromWrongPolicy(s.celery(python), wrongRule, 2, func(order string) { s.sendTask("ship", order) })

				s.sendTask("hang", "order-10")
				s.awaitDeadLetters(1)
				worker.stop()

				assert.Equal(t, 1, strings.Count(worker.out.String(), "Hard time limit"))
				assert.Zero(t, s.queueDepth(s.Queue))
			})
		}
		t.Run(version+"/own exchange", func(t *testing.T) {
			t.Parallel()
			s := newDeadLetterShop(t, retryingByItself)
			s.sendTask("ship", "order-7")

			s.checkDeadLetteredAfter(7, s.celery(python)) // one is Celery's own retry
		})
	}
}

func TestDeadLettersOfPikaAsPrinted(t *testing.T) {
	t.Parallel()
	const worker = harness.Python + " deploy/examples/orders/worker.py"
	for _, kind := range []string{"classic", "quorum"} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			s := newDeadLetterShop(t, ofType(kind))
			wrongRule := map[string]string{"classic": `"*"`, "quorum": s.Queue}[kind]

			s.checkRecoveryFromWrongPolicy(worker, wrongRule, 1, func(order string) { s.send(`{"order_id":"` + order + `"}`) })
		})
	}
	t.Run("own exchange", func(t *testing.T) {
		t.Parallel()
		s := newDeadLetterShop(t, retryingByItself)
		s.send(`{"order_id":"order-7"}`)

		s.checkDeadLetteredAfter(6, worker)
	})
}
