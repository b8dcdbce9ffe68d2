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

// rented is a queue with dead letters at a broker whose commands use the management API.
type rented struct {
	*harness.DeadLetters
	broker     *harness.OwnBroker
	management string
}

// ends runs a subcommand, expects an exit code, and returns the output.
func (r rented) ends(code int, name string, flags ...string) string {
	r.T.Helper()
	got, output := harness.ExitCode(r.Hosted(r.management, name, flags...))
	require.Equal(r.T, code, got, output)
	return output
}

// fillInTurn adds dead letters whose kinds are even and odd.
func (r rented) fillInTurn(letters int) {
	r.Fill(letters, func(number int, job *amqp091.Publishing) { job.Type = []string{"even", "odd"}[number%2] })
}

// has empties a queue, which must have some numbers in their order.
func (r rented) has(queue string, numbers ...int) {
	r.T.Helper()
	r.Holds(queue, len(numbers))
	assert.Equal(r.T, numbers, drain(r.DeadLetters, queue), queue)
}

// counting returns each number from first to below end, in steps.
func counting(first, end, step int) (numbers []int) {
	for n := first; n < end; n += step {
		numbers = append(numbers, n)
	}
	return numbers
}

// otherClient returns a channel of another connection.
func (r rented) otherClient() *amqp091.Channel {
	connection, err := amqp091.Dial(r.AMQP.String())
	require.NoError(r.T, err)
	r.T.Cleanup(func() { _ = connection.Close() })
	channel, err := connection.Channel()
	require.NoError(r.T, err)
	return channel
}

// The scenes share one broker, whose start takes the longest.
func TestLettersOfARentedBroker(t *testing.T) {
	t.Parallel()
	broker, management := harness.NewManagedBroker(t, "")
	broker.Services("ctl", "set_policy", "--apply-to", "queues", "limit", "[.]dead", `{"delivery-limit": 1000000}`)
	for name, scene := range map[string]func(rented){
		"the documented permissions suffice":     operatorNeedsOnlyTheDocumentedPermissions,
		"a kill loses none":                      killedSelectionLosesNoLetter,
		"a full queue":                           fullQueueLeavesEachLetterInOnePlace,
		"a second operator and Ctrl-C":           selectionOutlastsASecondOperatorAndCtrlC,
		"a limit that was just lowered":          loweredLimitIsRefusedAtOnce,
		"a lock that nobody uses":                lockOfACrashedNodeIsOutwaited,
		"a consumer without room":                liveConsumerIsNotTakenForACrashedOne,
		"a queue that two queues of jobs share":  sharedQueueKeepsTheLettersOfOthers,
		"a plain resend names what it has moved": plainResendNamesForeignAndExpiredJobs,
		"the user's own queue is found":          ownDeadQueueIsFound,
		"a temporary user":                       rabbitmqctlNeedsAnAddressAndLeavesNoUser,
		"a plain resend beside a look":           plainResendWaitsForALookWithALogin,
	} {
		t.Run(name, func(t *testing.T) {
			w := harness.NewWorld(t)
			w.On(broker)
			scene(rented{harness.NewDeadLetters(t, w, nil), broker, management})
		})
	}
}

func operatorNeedsOnlyTheDocumentedPermissions(r rented) {
	r.broker.Services("ctl", "add_user", r.Queue, "word")
	r.broker.Services("ctl", "set_user_tags", r.Queue, "management")
	r.broker.Services("ctl", "set_permissions", r.Queue, "^"+r.Queue+`([.]dead([.]lock)?)?\Z`, "^amq.default", "^"+r.Dead+`\Z`)
	r.AMQP = &url.URL{Scheme: "amqp", Host: r.AMQP.Host, User: url.UserPassword(r.Queue, "word")}
	r.fillInTurn(1250)

	assert.Contains(r.T, r.ends(0, "list"), "read 1000 of 1250 dead letters")
	r.ends(0, "drop", "--id", "0")
	r.ends(0, "resend", "--kind", "odd")

	r.has(r.Queue, counting(1, 1250, 2)...)
	r.has(r.Dead, counting(2, 1250, 2)...)
}

func killedSelectionLosesNoLetter(r rented) {
	doubled := 0
	for frames, isKilled := 0, true; isKilled; frames++ {
		r.fillInTurn(5)

		isKilled = resendUpTo(r.DeadLetters, r.Hosted(r.management, "resend", "--kind", "odd"), frames)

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

func fullQueueLeavesEachLetterInOnePlace(r rented) {
	_, err := r.Channel.QueueDelete(r.Queue, false, false, false)
	require.NoError(r.T, err)
	_, err = r.Channel.QueueDeclare(r.Queue, true, false, false, false, amqp091.Table{"x-max-length": 130, "x-overflow": "reject-publish"})
	require.NoError(r.T, err)
	r.fillInTurn(300)

	output := r.ends(1, "resend", "--kind", "*")

	assert.Regexp(r.T, "(?s)is full.*130 of 300 were sent again", output)
	r.has(r.Queue, counting(0, 130, 1)...)
	r.has(r.Dead, counting(130, 300, 1)...)
}

func selectionOutlastsASecondOperatorAndCtrlC(r rented) {
	r.fillInTurn(2000)
	// The command prints the first window only when its output is read, and holds the letters until then.
	first := r.Hosted(r.management, "resend", "--kind", "*")
	output, full := fullPipe(r.T)
	first.Stdout = full
	require.NoError(r.T, first.Start())
	require.NoError(r.T, full.Close())
	r.Holds(r.Queue, 100)

	assert.Contains(r.T, r.ends(1, "drop", "--id", "200"), "another command looks at its letters")
	_, inside := harness.ExitCode(r.Look(r.broker.Dir(), "drop", "--id", "200"))
	assert.Contains(r.T, inside, "another command looks at its letters")
	require.NoError(r.T, r.Channel.Publish("", r.Dead, false, false, amqp091.Publishing{MessageId: "2000"}))
	require.NoError(r.T, first.Process.Signal(os.Interrupt))
	require.NoError(r.T, output.Close())

	var exit *exec.ExitError
	require.ErrorAs(r.T, first.Wait(), &exit)
	sent := drain(r.DeadLetters, r.Queue)
	assert.Less(r.T, len(sent), 2000, "Ctrl-C stops the command")
	assert.Equal(r.T, counting(0, len(sent), 1), sent)
	r.has(r.Dead, counting(len(sent), 2001, 1)...)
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

func loweredLimitIsRefusedAtOnce(r rented) {
	r.fillInTurn(3)
	r.ends(0, "list")
	r.broker.Services("ctl", "set_operator_policy", "--apply-to", "queues", r.Queue, "^"+r.Dead, `{"delivery-limit": 0}`)

	assert.Contains(r.T, r.ends(1, "list"), "its delivery limit is 0")

	r.has(r.Dead, 0, 1, 2)
}

// RabbitMQ keeps the lock of a crashed node, and takes its letters back.
func lockOfACrashedNodeIsOutwaited(r rented) {
	r.fillInTurn(3)
	_, err := r.otherClient().QueueDeclare(r.Dead+".lock", false, false, true, false, nil)
	require.NoError(r.T, err)

	assert.Contains(r.T, r.ends(0, "drop", "--id", "1"), "whether its node has crashed")

	r.has(r.Dead, 0, 2)
}

func liveConsumerIsNotTakenForACrashedOne(r rented) {
	r.fillInTurn(3)
	other := r.otherClient()
	require.NoError(r.T, other.Qos(1, 0, false))
	_, err := other.Consume(r.Dead, "", false, false, false, false, nil)
	require.NoError(r.T, err)
	r.Holds(r.Dead, 2)

	assert.Contains(r.T, r.ends(1, "drop", "--id", "1"), "another client consumes its letters")

	r.has(r.Dead, 1, 2)
}

// share gives the jobs 0 and 2 of a new job queue, and the job 1 of another, to one dead-letter queue.
func (r rented) share() (mails, shared string) {
	mails, shared = r.Queue+"-mails", r.Queue+"-dlq"
	r.Queue += "-invoices"
	_, err := r.Channel.QueueDeclare(shared, true, false, false, false, nil)
	require.NoError(r.T, err)
	for number, queue := range []string{r.Queue, mails, r.Queue} {
		_, err := r.Channel.QueueDeclare(queue, true, false, false, false, amqp091.Table{"x-dead-letter-exchange": "", "x-dead-letter-routing-key": shared})
		require.NoError(r.T, err)
		require.NoError(r.T, r.Channel.Publish("", queue, false, false, amqp091.Publishing{MessageId: strconv.Itoa(number)}))
		r.Holds(queue, 1)
		job, _, err := r.Channel.Get(queue, false)
		require.NoError(r.T, err)
		require.NoError(r.T, job.Reject(false))
		r.Holds(shared, number+1)
	}
	return mails, shared
}

func ownDeadQueueIsFound(r rented) {
	mails, shared := r.share()
	notice := "using the dead-letter queue " + shared

	assert.Regexp(r.T, "(?s)"+notice+".*dead letters: 3", r.ends(0, "count"))
	assert.Regexp(r.T, "(?s)"+notice+".*"+mails, r.ends(0, "list"))
	assert.Contains(r.T, r.ends(1, "drop", "--id", "1"), "has died in the queue "+mails)
	assert.Contains(r.T, harness.Must(r.T, r.Look(r.broker.Dir(), "resend", "--dry-run")), "(id 2): would be sent again")
	harness.Must(r.T, r.Look(r.broker.Dir(), "drop", "--id", "0"))
	assert.Contains(r.T, harness.Must(r.T, r.Look(r.broker.Dir(), "count", "--dead-queue", shared)), "dead letters: 2")
	assert.Contains(r.T, r.ends(0, "resend"), notice)

	r.has(r.Queue, 2)
	r.has(shared, 1)
}

func rabbitmqctlNeedsAnAddressAndLeavesNoUser(r rented) {
	r.Fill(3, func(_ int, job *amqp091.Publishing) { job.UserId = r.AMQP.User.Username() })
	audit := r.T.TempDir() + "/audit"
	drop := func(env ...string) (int, string) {
		cmd := r.Look(r.broker.Dir(), "drop", "--id", "0")
		cmd.Env = append(cmd.Env, env...)
		return harness.ExitCode(cmd)
	}

	code, output := drop("FENCERIDER_AMQP_URL=")
	assert.Equal(r.T, 2, code)
	assert.Contains(r.T, output, "Set FENCERIDER_AMQP_URL")
	code, output = drop("FENCERIDER_AUDIT_FILE=" + audit)
	require.Zero(r.T, code, output)
	harness.Must(r.T, r.Command("resend", "--id", "1", "--rabbitmqctl", "deploy/services.sh ctl "+r.broker.Dir()))
	harness.Must(r.T, r.Look(r.broker.Dir(), "resend"))

	r.has(r.Queue, 1, 2)
	events, err := os.ReadFile(audit)
	require.NoError(r.T, err)
	assert.Contains(r.T, string(events), "letter_dropped")
	users := harness.Must(r.T, exec.Command("deploy/services.sh", "ctl", r.broker.Dir(), "list_users"))
	assert.NotContains(r.T, string(events)+users, "fencerider-letters-")
}

func sharedQueueKeepsTheLettersOfOthers(r rented) {
	mails, shared := r.share()

	assert.Contains(r.T, r.ends(0, "list", "--dead-queue", shared), mails)
	assert.Contains(r.T, r.ends(1, "drop", "--dead-queue", shared, "--id", "1"), "has died in the queue "+mails)
	r.ends(0, "resend", "--dead-queue", shared)

	r.has(r.Queue, 0, 2)
	r.has(shared, 1)
}

func plainResendNamesForeignAndExpiredJobs(r rented) {
	// RabbitMQ 3.13 drops an entry that lacks one of these fields.
	death := amqp091.Table{
		"queue": "mails", "reason": "rejected", "count": int64(1), "time": time.Unix(1e9, 0), "exchange": "", "routing-keys": []any{"mails"},
	}
	r.Fill(2, func(_ int, job *amqp091.Publishing) {
		job.Headers = amqp091.Table{"task": "ship", "expires": "2001-01-01T00:00:00Z", "x-death": []any{death}}
	})

	output := r.ends(0, "resend")

	assert.Equal(r.T, 1, strings.Count(output, "died in another queue"), output)
	assert.Equal(r.T, 1, strings.Count(output, "expires has passed"), output)
	r.has(r.Queue, 0, 1)
}

func plainResendWaitsForALookWithALogin(r rented) {
	r.fillInTurn(3)
	look := r.otherClient()
	_, err := look.QueueDeclare(r.Dead+".lock", false, false, true, false, nil)
	require.NoError(r.T, err)
	holder := r.otherClient()
	_, err = holder.Consume(r.Dead, "", false, false, false, false, nil)
	require.NoError(r.T, err)
	r.Holds(r.Dead, 0)

	resend := r.Look(r.broker.Dir(), "resend")
	pipe, err := resend.StdoutPipe()
	require.NoError(r.T, err)
	require.NoError(r.T, resend.Start())
	output := bufio.NewReader(pipe)
	first, _ := output.ReadString('\n')
	require.Contains(r.T, first, "waiting for a command")
	require.NoError(r.T, holder.Close())
	r.Holds(r.Dead, 3)
	_, err = look.QueueDelete(r.Dead+".lock", false, false, false)
	require.NoError(r.T, err)

	_, _ = io.Copy(io.Discard, output)
	require.NoError(r.T, resend.Wait())
	r.has(r.Queue, 0, 1, 2)
}
