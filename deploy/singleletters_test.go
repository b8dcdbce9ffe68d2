package deploy

import (
	"bufio"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// shuffled is a number of letters that RabbitMQ 3 shuffles, unless one consumer holds them all.
const shuffled = 100

func ofQuorum(arguments amqp091.Table) amqp091.Table {
	arguments["x-queue-type"] = "quorum"
	return arguments
}

// withLimit is a quorum queue that a look accepts.
func withLimit() amqp091.Table { return ofQuorum(amqp091.Table{"x-delivery-limit": 1_000_000}) }

// newSingleLetters declares a queue of jobs, and one of dead letters with some arguments.
func newSingleLetters(t *testing.T, ofDead amqp091.Table) *letters {
	t.Helper()
	l := newLetters(t, builtBinary, "dead-letters")
	output, err := build()
	require.NoError(t, err, "%s", output)
	l.declare(l.queue, nil)
	if ofDead != nil {
		l.declare(l.dead, ofDead)
	}
	return l
}

// command is a running `fencerider dead-letters`.
type command struct {
	*exec.Cmd
	t              *testing.T
	stdout, stderr strings.Builder
}

func (l *letters) newCommand(name string, flags ...string) *command {
	c := &command{t: l.t, Cmd: exec.Command(builtBinary, slices.Concat([]string{"dead-letters", name, l.queue}, flags)...)}
	c.Env = append(os.Environ(), "RABBITMQCTL=./services.sh ctl "+l.services)
	c.Stdout = &c.stdout
	c.Stderr = &c.stderr
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	c.WaitDelay = time.Second // rabbitmqctl outlives a killed command
	return c
}

func (l *letters) start(name string, flags ...string) *command {
	l.t.Helper()
	c := l.newCommand(name, flags...)
	require.NoError(l.t, c.Start())
	return c
}

// ends expects an exit code, and returns all output.
func (c *command) ends(code int) string {
	c.t.Helper()
	_ = c.Wait()
	output := c.stdout.String() + c.stderr.String()
	require.Equal(c.t, code, c.ProcessState.ExitCode(), output)
	return output
}

type listedLetter struct {
	Letter string    `json:"letter"`
	DiedAt time.Time `json:"died_at"`
	Reason string    `json:"reason"`
	Bytes  int       `json:"bytes"`
	Kind   string    `json:"kind"`
	ID     string    `json:"message_id"`
	Digest string    `json:"digest"`
}

func (l *letters) list() []listedLetter {
	l.t.Helper()
	c := l.start("list", "--json")
	c.ends(0)
	var listing struct {
		Letters []listedLetter `json:"dead_letters"`
	}
	require.NoError(l.t, json.Unmarshal([]byte(c.stdout.String()), &listing))
	return listing.Letters
}

// fill adds dead letters whose ids are their numbers.
func (l *letters) fill(count, bytes int) {
	l.t.Helper()
	for _, id := range numbers(count) {
		letter := amqp091.Publishing{MessageId: id, DeliveryMode: amqp091.Persistent, Body: make([]byte, bytes)}
		require.NoError(l.t, l.Publish("", l.dead, false, false, letter))
	}
	l.holds(l.dead, count)
}

// numbers returns the ids of [letters.fill], without some.
func numbers(count int, without ...int) (ids []string) {
	for n := range count {
		if !slices.Contains(without, n) {
			ids = append(ids, strconv.Itoa(n))
		}
	}
	return ids
}

// hasInOrder empties a queue, whose messages must have some ids.
func (l *letters) hasInOrder(queue string, ids ...string) {
	l.t.Helper()
	l.holds(queue, len(ids))
	var found []string
	for range ids {
		message := l.take(queue)
		require.NoError(l.t, message.Ack(false))
		found = append(found, message.MessageId)
	}
	assert.Equal(l.t, ids, found, queue)
}

// pauseJobs keeps the queue of jobs from confirming, so a resend goes on holding the letters.
func (l *letters) pauseJobs() (resume func()) {
	l.t.Helper()
	call := func(function string) {
		l.rabbitmqctl("eval", fmt.Sprintf(`{ok, Q} = rabbit_amqqueue:lookup(rabbit_misc:r(<<"/">>, queue, %s)), sys:%s(amqqueue:get_pid(Q)).`,
			erlangBinary(l.queue), function))
	}
	call("suspend")
	isPaused := true
	resume = func() {
		if isPaused {
			isPaused = false
			call("resume")
		}
	}
	l.t.Cleanup(resume)
	return resume
}

func TestFunctionForSingleLettersHasNothingThatAShellChanges(t *testing.T) {
	assert.NotRegexp(t, "[`$\\\\]", read(t, "../cmd/fencerider/internal/deadletters/scan.erl"))
}

func TestSingleLettersLeaveTheOthersInTheirOrder(t *testing.T) {
	t.Parallel()
	for name, given := range map[string]struct {
		ofDead       amqp091.Table
		count, bytes int
	}{
		"quorum":  {ofDead: withLimit(), count: shuffled, bytes: 10},
		"classic": {ofDead: amqp091.Table{}, count: shuffled, bytes: 10},
		// These bytes need more consumers than a close returns in order. 24 is the last letter of the first one.
		"large": {ofDead: withLimit(), count: 900, bytes: 80_000},
	} {
		t.Run(name, func(t *testing.T) {
			l := newSingleLetters(t, given.ofDead)
			l.fill(given.count, given.bytes)

			l.start("resend", "--id", "70", "--id", "24").ends(0)
			l.start("drop", "--id", "0", "--id", "99").ends(0)

			l.hasInOrder(l.queue, "24", "70")
			l.hasInOrder(l.dead, numbers(given.count, 0, 24, 70, 99)...)
		})
	}
}

func TestSingleLettersAreListedAndChosenByEitherName(t *testing.T) {
	t.Parallel()
	l := newSingleLetters(t, nil)
	l.run("keep", 0)
	assert.Contains(t, l.run("list", 0), "no dead letters")
	task := amqp091.Table{"task": "tasks.ship", "id": "task-1"}
	for _, job := range []amqp091.Publishing{
		{Body: []byte("secret"), MessageId: "unused", UserId: "guest", Headers: task},
		{Body: []byte("secret 1"), MessageId: "twice", Type: "ship"},
		{Body: []byte("secret 2"), MessageId: "twice", Headers: amqp091.Table{"type": `App\Ship`}},
		{Body: []byte("secret"), MessageId: "ü, \"$x`", Type: "a\x1b[2J\nb"},
		{Body: []byte("secret")},
	} {
		l.workerRejects(job)
	}
	l.holds(l.dead, 5)

	assert.NotRegexp(t, "secret|\x1b", l.run("list", 0))
	listed := l.list()
	var described []string
	for _, letter := range listed {
		assert.WithinDuration(t, time.Now(), letter.DiedAt, time.Hour)
		described = append(described, fmt.Sprint(letter.Reason, " ", letter.Bytes, " ", letter.Kind, " ", letter.ID))
	}
	require.Equal(t, []string{
		"rejected 6 tasks.ship task-1", "rejected 8 ship twice", `rejected 8 App\Ship twice`, "rejected 6 a\x1b[2J\nb ü, \"$x`", "rejected 6  ",
	}, described)

	assert.Contains(t, l.start("resend", "--id", "task-1", "--id", "typo").ends(1), "no dead letter has the id typo")
	assert.Contains(t, l.start("drop", "--id", "task-1", "--id", "twice").ends(1), "several dead letters have the id twice")
	assert.Contains(t, l.start("drop", "--id", "task-1", "--dry-run").ends(0), "(id task-1): would be deleted")

	l.start("resend", "--id", listed[2].Letter, "--id", "task-1", "--id", listed[0].Letter).ends(0)
	l.start("drop", "--id", listed[3].ID, "--id", listed[4].Letter).ends(0)

	l.holds(l.queue, 2)
	first := l.take(l.queue)
	assert.Equal(t, task, first.Headers)
	assert.Equal(t, "guest", first.UserId)
	assert.Equal(t, "secret 2", string(l.take(l.queue).Body))
	listed[1].Digest = "" // its id is no longer shared
	assert.Equal(t, listed[1:2], l.list())
}

func TestSingleLettersTakeOneOfEqualLetters(t *testing.T) {
	t.Parallel()
	l := newSingleLetters(t, withLimit())
	for n, id := range []string{"equal", "other", "equal"} {
		// RabbitMQ 4.2 can set this header at each delivery.
		letter := amqp091.Publishing{MessageId: id, Headers: amqp091.Table{"x-opt-rabbitmq-sent-time": n}}
		require.NoError(t, l.Publish("", l.dead, false, false, letter))
	}
	l.holds(l.dead, 3)

	l.start("drop", "--id", "equal", "--id", "equal").ends(0)

	l.hasInOrder(l.dead, "other", "equal")
}

func TestSingleLettersRefuseALimitThatCouldDeleteThem(t *testing.T) {
	t.Parallel()
	for name, setLimit := range map[string]func(*letters){
		"argument": func(l *letters) { l.declare(l.dead, ofQuorum(amqp091.Table{"x-delivery-limit": 0})) },
		"not set":  func(l *letters) { l.declare(l.dead, ofQuorum(amqp091.Table{})) },
		"operator policy": func(l *letters) {
			l.declare(l.dead, withLimit())
			pattern := "^" + l.queue[:strings.Index(l.queue, " ")]
			l.rabbitmqctl("set_operator_policy", "--apply-to", "queues", pattern[1:], pattern, `{"delivery-limit": 0}`)
		},
	} {
		t.Run(name, func(t *testing.T) {
			l := newSingleLetters(t, nil)
			setLimit(l)
			l.fill(3, 10)

			assert.Regexp(t, "its delivery limit is (0|20|not set).*set its delivery-limit to 1000000", l.run("list", 1))

			l.hasInOrder(l.dead, numbers(3)...)
		})
	}
}

func TestSingleLettersAcceptTheLimitThatTheyAdvise(t *testing.T) {
	t.Parallel()
	l := newSingleLetters(t, ofQuorum(amqp091.Table{}))
	l.fill(3, 10)
	name := l.queue[:strings.Index(l.queue, " ")]

	l.rabbitmqctl("set_policy", "--apply-to", "queues", name, "^"+name+".*dead", `{"delivery-limit": 1000000}`)

	assert.Len(t, l.list(), 3)
}

func TestSingleLettersShowProgressAndRefuseTooMany(t *testing.T) {
	t.Parallel()
	l := newSingleLetters(t, amqp091.Table{})
	l.fill(10_001, 0)

	assert.Contains(t, l.run("list", 1), "has 10001 dead letters, and a look holds at most 10000")

	_, err := l.QueuePurge(l.dead, false)
	require.NoError(t, err)
	l.fill(1500, 0)
	c := l.start("list")
	c.ends(0)
	assert.Contains(t, c.stderr.String(), "read 1000 of 1500 dead letters")
	assert.Len(t, regexp.MustCompile(`(?m)^[0-9a-f]{16} `).FindAllString(c.stdout.String(), -1), 1500)
}

func TestSingleLettersRefuseAQueueWhoseLettersAnotherClientHolds(t *testing.T) {
	t.Parallel()
	l := newSingleLetters(t, withLimit())
	l.fill(3, 10)
	held := l.take(l.dead)

	assert.Contains(t, l.run("list", 1), "another client consumes or holds its letters")

	require.NoError(t, held.Reject(true))
	l.hasInOrder(l.dead, numbers(3)...)
}

func TestSingleLettersStayIfTheirQueueIsFull(t *testing.T) {
	t.Parallel()
	l := newSingleLetters(t, withLimit())
	_, err := l.QueueDelete(l.queue, false, false, false)
	require.NoError(t, err)
	l.declare(l.queue, amqp091.Table{"x-max-length": 1, "x-overflow": "reject-publish"})
	l.fill(shuffled, 10)

	output := l.start("resend", "--id", "8", "--id", "9").ends(1)

	assert.Contains(t, output, "(id 8): sent again")
	assert.Contains(t, output, "is full")
	l.hasInOrder(l.queue, "8")
	l.hasInOrder(l.dead, numbers(shuffled, 8)...)
}

func TestSingleLettersOutlastASecondOperatorANewLetterAndCtrlC(t *testing.T) {
	t.Parallel()
	l := newSingleLetters(t, withLimit())
	l.fill(shuffled, 10)
	resume := l.pauseJobs()
	first := l.start("resend", "--id", "7", "--id", "8")
	l.holds(l.dead, 0)

	require.NoError(t, l.Publish("", l.dead, false, false, amqp091.Publishing{MessageId: "new"}))
	assert.Contains(t, l.start("drop", "--id", "new").ends(1), "another command looks at its letters")

	require.NoError(t, syscall.Kill(-first.Process.Pid, syscall.SIGINT))
	const hasStop = `lists:any(fun(Name) -> lists:member(stop, element(2, process_info(whereis(Name), messages))) end,
		[Name || Name <- registered(), lists:prefix("fencerider_", atom_to_list(Name))]).`
	leasetest.Eventually(t, "the broker has the request to stop", func() bool {
		return strings.Contains(l.rabbitmqctl("eval", hasStop), "true")
	})
	resume()

	require.Error(t, first.Wait())
	assert.Contains(t, first.stderr.String(), "interrupted")
	l.hasInOrder(l.queue, "7")
	l.hasInOrder(l.dead, append(numbers(shuffled, 7), "new")...)
}

// Beside a look, a plain resend would take letters from the middle of the queue, and miss the others.
func TestSingleLettersAndAPlainResendTakeTurns(t *testing.T) {
	t.Parallel()
	l := newSingleLetters(t, amqp091.Table{})
	l.fill(shuffled, 10)
	resume := l.pauseJobs()
	look := l.start("resend", "--id", "0")
	l.holds(l.dead, 0)

	plain := l.newCommand("resend")
	plain.Stdout = nil
	lines, err := plain.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, plain.Start())
	first, _ := bufio.NewReader(lines).ReadString('\n')
	require.Contains(t, first, "waiting for a command that looks at its dead letters")
	resume()

	look.ends(0)
	plain.ends(0)
	l.hasInOrder(l.queue, numbers(shuffled)...)

	l.fill(3, 10)
	resume = l.pauseJobs()
	plain = l.start("resend")
	l.holds(l.dead, 2)

	assert.Contains(t, l.run("list", 1), "another command looks at its letters, or sends them again")

	resume()
	plain.ends(0)
	l.hasInOrder(l.queue, numbers(3)...)
}

func TestSingleLettersOutlastSIGKILL(t *testing.T) {
	t.Parallel()
	const count = 1500
	l := newSingleLetters(t, withLimit())
	l.fill(count, 10)
	c := l.start("list")
	l.holds(l.dead, 0)

	require.NoError(t, syscall.Kill(-c.Process.Pid, syscall.SIGKILL))
	require.Error(t, c.Wait())

	l.holds(l.dead, count)
	var ids []string
	for _, letter := range l.list() {
		ids = append(ids, letter.ID)
	}
	assert.Equal(t, numbers(count), ids)
}
