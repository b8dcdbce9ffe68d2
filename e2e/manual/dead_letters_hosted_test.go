package manual

import (
	"bufio"
	"fmt"
	"io"
	"net/url"
	"os"
	"os/exec"
	"slices"
	"strconv"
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

// hostedQueue is a queue with dead letters at a broker whose commands use the management API.
type hostedQueue struct {
	*harness.DeadLetters
	broker     *harness.DedicatedBroker
	management string
}

// expectExit runs a subcommand, expects an exit code, and returns the output.
func (r hostedQueue) expectExit(code int, name string, flags ...string) string {
	r.T.Helper()
	got, output := harness.ExitCode(r.ManagementAPICommand(r.management, name, flags...))
	require.Equal(r.T, code, got, output)
	return output
}

// fillAlternating adds dead letters whose kinds are even and odd.
func (r hostedQueue) fillAlternating(messages int) {
	r.Fill(messages, func(number int, job *amqp091.Publishing) { job.Type = []string{"even", "odd"}[number%2] })
}

// assertQueue empties a queue, which must have some numbers in their order.
func (r hostedQueue) assertQueue(queue string, numbers ...int) {
	r.T.Helper()
	r.WaitForDepth(queue, len(numbers))
	assert.Equal(r.T, numbers, drain(r.DeadLetters, queue), queue)
}

// numberRange returns each number from first to below end, in steps.
func numberRange(first, end, step int) (numbers []int) {
	for n := first; n < end; n += step {
		numbers = append(numbers, n)
	}
	return numbers
}

// otherClient returns a channel of another connection.
func (r hostedQueue) otherClient() *amqp091.Channel {
	connection, err := amqp091.Dial(r.AMQP.String())
	require.NoError(r.T, err)
	r.T.Cleanup(func() { _ = connection.Close() })
	channel, err := connection.Channel()
	require.NoError(r.T, err)
	return channel
}

// The scenes share one broker, whose start takes the longest.
func TestDeadLettersOnAHostedBroker(t *testing.T) {
	t.Parallel()
	broker, management := harness.NewBrokerWithManagementAPI(t, "")
	broker.RunServicesScript("ctl", "set_policy", "--apply-to", "queues", "limit", "[.]dead", `{"delivery-limit": 1000000}`)
	for name, scene := range map[string]func(hostedQueue){
		"the documented permissions suffice":     operatorNeedsOnlyTheDocumentedPermissions,
		"a kill loses none":                      killedSelectionLosesNoMessage,
		"a full queue":                           fullQueueLeavesEachMessageInOneQueue,
		"a second operator and Ctrl-C":           selectionOutlastsASecondOperatorAndCtrlC,
		"a limit that was just lowered":          loweredLimitIsRefusedAtOnce,
		"a lock that nobody uses":                waitsOutTheLockOfACrashedNode,
		"a consumer without room":                liveConsumerIsNotTakenForACrashedOne,
		"a queue that two queues of jobs share":  sharedQueueKeepsForeignMessages,
		"a plain resend names what it has moved": plainResendNamesForeignAndExpiredJobs,
		"the user's own queue is found":          customDeadLetterQueueIsFound,
		"a temporary user":                       rabbitmqctlNeedsAnAddressAndLeavesNoUser,
		"an administrator keeps a routing key":   administratorKeepsTheRoutingKeyOfASharedJob,
		"a plain resend beside a look":           plainResendWaitsForAManagementAPIScan,
	} {
		t.Run(name, func(t *testing.T) {
			w := harness.NewWorld(t)
			w.UseBroker(broker)
			scene(hostedQueue{harness.NewDeadLetters(t, w, nil), broker, management})
		})
	}
}

func operatorNeedsOnlyTheDocumentedPermissions(r hostedQueue) {
	r.broker.RunServicesScript("ctl", "add_user", r.Queue, "word")
	r.broker.RunServicesScript("ctl", "set_user_tags", r.Queue, "management")
	r.broker.RunServicesScript("ctl", "set_permissions", r.Queue, "^"+r.Queue+`([.]dead([.]lock)?)?\Z`, "^amq.default", "^"+r.Dead+`\Z`)
	r.AMQP = &url.URL{Scheme: "amqp", Host: r.AMQP.Host, User: url.UserPassword(r.Queue, "word")}
	r.fillAlternating(1250)

	assert.Contains(r.T, r.expectExit(0, "list"), "read 1000 of 1250 dead-lettered messages")
	r.expectExit(0, "drop", "--id", "0")
	r.expectExit(0, "resend", "--kind", "odd")

	r.assertQueue(r.Queue, numberRange(1, 1250, 2)...)
	r.assertQueue(r.Dead, numberRange(2, 1250, 2)...)
}

func killedSelectionLosesNoMessage(r hostedQueue) {
	doubled := 0
	for frames, isKilled := 0, true; isKilled; frames++ {
		r.fillAlternating(5)

		isKilled = resendUpTo(r.DeadLetters, r.ManagementAPICommand(r.management, "resend", "--kind", "odd"), frames)

		var sent, left []int
		leasetest.Eventually(r.T, fmt.Sprint("each job is in a queue after ", frames, " frames"), func() bool {
			dead, err := r.Channel.QueueDeclarePassive(r.Dead, true, false, false, false, nil)
			require.NoError(r.T, err)
			sent = append(sent, drain(r.DeadLetters, r.Queue)...)
			left = append(left, drain(r.DeadLetters, r.Dead)...)
			return dead.Consumers == 0 && len(slices.Compact(slices.Sorted(slices.Values(slices.Concat(sent, left))))) == 5
		})
		require.Subset(r.T, []int{1, 3}, sent)
		require.IsIncreasing(r.T, left)
		doubled += len(sent) + len(left) - 5
	}
	assert.Positive(r.T, doubled, "no kill came between a publish and its acknowledgement")
}

func fullQueueLeavesEachMessageInOneQueue(r hostedQueue) {
	_, err := r.Channel.QueueDelete(r.Queue, false, false, false)
	require.NoError(r.T, err)
	_, err = r.Channel.QueueDeclare(r.Queue, true, false, false, false, amqp091.Table{"x-max-length": 130, "x-overflow": "reject-publish"})
	require.NoError(r.T, err)
	r.fillAlternating(300)

	output := r.expectExit(1, "resend", "--kind", "*")

	assert.Regexp(r.T, "(?s)is full.*130 of 300 messages were resent", output)
	r.assertQueue(r.Queue, numberRange(0, 130, 1)...)
	r.assertQueue(r.Dead, numberRange(130, 300, 1)...)
}

func selectionOutlastsASecondOperatorAndCtrlC(r hostedQueue) {
	r.fillAlternating(2000)
	// The command prints the first window only when its output is read, and holds the letters until then.
	first := r.ManagementAPICommand(r.management, "resend", "--kind", "*")
	output, full := fullPipe(r.T)
	first.Stdout = full
	require.NoError(r.T, first.Start())
	require.NoError(r.T, full.Close())
	r.WaitForDepth(r.Queue, 100)

	assert.Contains(r.T, r.expectExit(1, "drop", "--id", "200"), "another command is scanning or resending")
	_, inside := harness.ExitCode(r.RabbitmqctlCommand(r.broker.Dir(), "drop", "--id", "200"))
	assert.Contains(r.T, inside, "another command is scanning or resending")
	require.NoError(r.T, r.Channel.Publish("", r.Dead, false, false, amqp091.Publishing{MessageId: "2000"}))
	require.NoError(r.T, first.Process.Signal(os.Interrupt))
	require.NoError(r.T, output.Close())

	var exit *exec.ExitError
	require.ErrorAs(r.T, first.Wait(), &exit)
	sent := drain(r.DeadLetters, r.Queue)
	assert.Less(r.T, len(sent), 2000, "Ctrl-C stops the command")
	assert.Equal(r.T, numberRange(0, len(sent), 1), sent)
	r.assertQueue(r.Dead, numberRange(len(sent), 2001, 1)...)
}

// fullPipe returns a pipe whose next write blocks.
func fullPipe(t testing.TB) (reader, writer *os.File) {
	reader, writer, err := os.Pipe()
	require.NoError(t, err)
	raw, err := writer.SyscallConn()
	require.NoError(t, err)
	require.NoError(t, raw.Write(func(fd uintptr) bool {
		for err == nil {
			_, err = syscall.Write(int(fd), make([]byte, 4096))
		}
		return true
	}))
	return reader, writer
}

func loweredLimitIsRefusedAtOnce(r hostedQueue) {
	r.fillAlternating(3)
	r.expectExit(0, "list")
	r.broker.RunServicesScript("ctl", "set_operator_policy", "--apply-to", "queues", r.Queue, "^"+r.Dead, `{"delivery-limit": 0}`)

	assert.Contains(r.T, r.expectExit(1, "list"), "its delivery limit is 0")

	r.assertQueue(r.Dead, 0, 1, 2)
}

// RabbitMQ keeps the lock of a crashed node, and takes its letters back.
func waitsOutTheLockOfACrashedNode(r hostedQueue) {
	r.fillAlternating(3)
	_, err := r.otherClient().QueueDeclare(r.Dead+".lock", false, false, true, false, nil)
	require.NoError(r.T, err)

	assert.Contains(r.T, r.expectExit(0, "drop", "--id", "1"), "whether that client's RabbitMQ node has crashed")

	r.assertQueue(r.Dead, 0, 2)
}

func liveConsumerIsNotTakenForACrashedOne(r hostedQueue) {
	r.fillAlternating(3)
	other := r.otherClient()
	require.NoError(r.T, other.Qos(1, 0, false))
	_, err := other.Consume(r.Dead, "", false, false, false, false, nil)
	require.NoError(r.T, err)
	r.WaitForDepth(r.Dead, 2)

	assert.Contains(r.T, r.expectExit(1, "drop", "--id", "1"), "another client is consuming from this queue")

	r.assertQueue(r.Dead, 1, 2)
}

// shareDeadLetterQueue gives the jobs 0 and 2 of a new job queue, and the job 1 of another, to one dead-letter queue.
func (r hostedQueue) shareDeadLetterQueue() (mails, shared string) {
	mails, shared = r.Queue+"-mails", r.Queue+"-dlq"
	r.Queue += "-invoices"
	_, err := r.Channel.QueueDeclare(shared, true, false, false, false, nil)
	require.NoError(r.T, err)
	for number, queue := range []string{r.Queue, mails, r.Queue} {
		_, err := r.Channel.QueueDeclare(queue, true, false, false, false, amqp091.Table{"x-dead-letter-exchange": "", "x-dead-letter-routing-key": shared})
		require.NoError(r.T, err)
		require.NoError(r.T, r.Channel.Publish("", queue, false, false, amqp091.Publishing{MessageId: strconv.Itoa(number)}))
		r.WaitForDepth(queue, 1)
		job, _, err := r.Channel.Get(queue, false)
		require.NoError(r.T, err)
		require.NoError(r.T, job.Reject(false))
		r.WaitForDepth(shared, number+1)
	}
	return mails, shared
}

func customDeadLetterQueueIsFound(r hostedQueue) {
	mails, shared := r.shareDeadLetterQueue()
	notice := "using the dead-letter queue " + shared

	assert.Regexp(r.T, "(?s)"+notice+".*dead letters: 3", r.expectExit(0, "count"))
	assert.Regexp(r.T, "(?s)"+notice+".*"+mails, r.expectExit(0, "list"))
	assert.Contains(r.T, r.expectExit(1, "drop", "--id", "1"), "was dead-lettered from a different queue, "+mails)
	assert.Contains(r.T, harness.MustRun(r.T, r.RabbitmqctlCommand(r.broker.Dir(), "resend", "--dry-run")), "(id 2): would be resent")
	harness.MustRun(r.T, r.RabbitmqctlCommand(r.broker.Dir(), "drop", "--id", "0"))
	assert.Contains(r.T, harness.MustRun(r.T, r.RabbitmqctlCommand(r.broker.Dir(), "count", "--dead-queue", shared)), "dead letters: 2")
	assert.Contains(r.T, r.expectExit(0, "resend"), notice)

	r.assertQueue(r.Queue, 2)
	r.assertQueue(shared, 1)
}

func rabbitmqctlNeedsAnAddressAndLeavesNoUser(r hostedQueue) {
	r.Fill(3, func(_ int, job *amqp091.Publishing) { job.UserId = r.AMQP.User.Username() })
	audit := r.T.TempDir() + "/audit"
	drop := func(env ...string) (int, string) {
		cmd := r.RabbitmqctlCommand(r.broker.Dir(), "drop", "--id", "0")
		cmd.Env = append(cmd.Env, env...)
		return harness.ExitCode(cmd)
	}

	code, output := drop("FENCERIDER_AMQP_URL=")
	assert.Equal(r.T, 2, code)
	assert.Contains(r.T, output, "Set FENCERIDER_AMQP_URL")
	code, output = drop("FENCERIDER_AUDIT_FILE=" + audit)
	require.Zero(r.T, code, output)
	harness.MustRun(r.T, r.Command("resend", "--id", "1", "--rabbitmqctl", "deploy/services.sh ctl "+r.broker.Dir()))
	harness.MustRun(r.T, r.RabbitmqctlCommand(r.broker.Dir(), "resend"))

	r.assertQueue(r.Queue, 1, 2)
	events, err := os.ReadFile(audit)
	require.NoError(r.T, err)
	assert.Contains(r.T, string(events), "letter_dropped")
	users := harness.MustRun(r.T, exec.Command("deploy/services.sh", "ctl", r.broker.Dir(), "list_users"))
	assert.NotContains(r.T, string(events)+users, "fencerider-letters-")
}

func sharedQueueKeepsForeignMessages(r hostedQueue) {
	mails, shared := r.shareDeadLetterQueue()

	assert.Contains(r.T, r.expectExit(0, "list", "--dead-queue", shared), mails)
	assert.Contains(r.T, r.expectExit(1, "drop", "--dead-queue", shared, "--id", "1"), "was dead-lettered from a different queue, "+mails)
	r.expectExit(0, "resend", "--dead-queue", shared)

	r.assertQueue(r.Queue, 0, 2)
	r.assertQueue(shared, 1)
}

func plainResendNamesForeignAndExpiredJobs(r hostedQueue) {
	// RabbitMQ 3.13 drops an entry that lacks one of these fields.
	death := amqp091.Table{
		"queue": "mails", "reason": "rejected", "count": int64(1), "time": time.Unix(1e9, 0), "exchange": "", "routing-keys": []any{"mails"},
	}
	r.Fill(2, func(_ int, job *amqp091.Publishing) {
		job.Headers = amqp091.Table{"task": "ship", "expires": "2001-01-01T00:00:00Z", "x-death": []any{death}}
	})

	output := r.expectExit(0, "resend")

	assert.Equal(r.T, 1, strings.Count(output, "dead-lettered from a different queue"), output)
	assert.Equal(r.T, 1, strings.Count(output, "an expired Celery task"), output)
	r.assertQueue(r.Queue, 0, 1)
}

func plainResendWaitsForAManagementAPIScan(r hostedQueue) {
	r.fillAlternating(3)
	look := r.otherClient()
	_, err := look.QueueDeclare(r.Dead+".lock", false, false, true, false, nil)
	require.NoError(r.T, err)
	holder := r.otherClient()
	_, err = holder.Consume(r.Dead, "", false, false, false, false, nil)
	require.NoError(r.T, err)
	r.WaitForDepth(r.Dead, 0)

	resend := r.RabbitmqctlCommand(r.broker.Dir(), "resend")
	pipe, err := resend.StdoutPipe()
	require.NoError(r.T, err)
	require.NoError(r.T, resend.Start())
	output := bufio.NewReader(pipe)
	first, _ := output.ReadString('\n')
	require.Contains(r.T, first, "waiting for another command")
	require.NoError(r.T, holder.Close())
	r.WaitForDepth(r.Dead, 3)
	_, err = look.QueueDelete(r.Dead+".lock", false, false, false)
	require.NoError(r.T, err)

	_, _ = io.Copy(io.Discard, output)
	require.NoError(r.T, resend.Wait())
	r.assertQueue(r.Queue, 0, 1, 2)
}
