package deploy

import (
	"encoding/base64"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// adds publishes dead letters to the empty queue.
func (l *letters) adds(all ...amqp091.Publishing) {
	l.t.Helper()
	for _, letter := range all {
		require.NoError(l.t, l.Publish("", l.dead, false, false, letter))
	}
	l.holds(l.dead, len(all))
}

// diedIn has every field of a death, since RabbitMQ 3.13 drops an entry that lacks one.
func diedIn(queue string) amqp091.Table {
	return amqp091.Table{"x-death": []any{amqp091.Table{
		"queue": queue, "reason": "rejected", "count": int64(1), "time": time.Unix(1e9, 0), "exchange": "", "routing-keys": []any{queue},
	}}}
}

func expiring(at string) amqp091.Table { return amqp091.Table{"task": "ship", "expires": at} }

func TestFilterTakesEqualLettersAndLeavesThoseOfAnotherQueue(t *testing.T) {
	t.Parallel()
	l := newSingleLetters(t, withLimit())
	equal := amqp091.Publishing{MessageId: "equal", Type: "ship", Headers: diedIn(l.queue)}
	l.adds(equal, amqp091.Publishing{MessageId: "bill", Type: "bill"}, equal,
		amqp091.Publishing{MessageId: "foreign", Type: "ship", Headers: diedIn("mails")})

	output := l.start("resend", "--kind", "sh*").ends(0)

	assert.Contains(t, output, "not known to have died in this queue: 1")
	l.hasInOrder(l.queue, "equal", "equal")
	l.hasInOrder(l.dead, "bill", "foreign")
}

func TestDigestSelectsALetterAndNoRecordOfRabbitmqctlHasItsBody(t *testing.T) {
	t.Parallel()
	l := newSingleLetters(t, nil)
	l.run("keep", 0)
	secret := strings.Repeat("secret", 9)
	l.workerRejects(amqp091.Publishing{Body: []byte(secret + "1"), Headers: amqp091.Table{"argsrepr": secret}})
	l.workerRejects(amqp091.Publishing{Body: []byte(secret + "2")})
	l.holds(l.dead, 2)
	record := filepath.Join(t.TempDir(), "record")
	require.NoError(t, os.WriteFile(record+".sh", []byte(`./services.sh ctl `+l.services+` "$@" | tee -a `+record), 0o600))

	l.start("resend", "--id", l.list()[1].Digest, "--rabbitmqctl", "sh "+record+".sh").ends(0)

	assert.Equal(t, secret+"2", string(l.take(l.queue).Body))
	recorded := read(t, record)
	require.Contains(t, recorded, "letters,")
	for shift := range 3 {
		assert.NotContains(t, recorded, base64.StdEncoding.EncodeToString([]byte(secret[shift:shift+9])))
	}
}

func TestNamedTaskStaysOnceItHasExpired(t *testing.T) {
	t.Parallel()
	l := newSingleLetters(t, withLimit())
	l.adds(amqp091.Publishing{MessageId: "late", Headers: expiring("2001-01-01T00:00:00.123456")},
		amqp091.Publishing{MessageId: "early", Headers: expiring("2101-01-01T00:00:00+02:00")})

	output := l.start("resend", "--id", "late", "--id", "early").ends(1)

	assert.Contains(t, output, "(id late): stays, since Celery would discard")
	l.hasInOrder(l.queue, "early")
	l.hasInOrder(l.dead, "late")
}

func TestPlainResendMovesAllAndNamesForeignAndExpiredJobsOnce(t *testing.T) {
	t.Parallel()
	withScriptAndCommand(t, func(t *testing.T, l *letters) {
		l.declare(l.queue, nil)
		l.declare(l.dead, nil)
		foreign := amqp091.Publishing{MessageId: "foreign", Headers: diedIn("mails")}
		l.adds(foreign, foreign, amqp091.Publishing{MessageId: "late", Headers: expiring("2001-01-01T00:00:00Z")})

		output := l.run("resend", 0)

		assert.Equal(t, 1, strings.Count(output, "died in another queue"), output)
		assert.Equal(t, 1, strings.Count(output, "expires has passed"), output)
		l.hasInOrder(l.queue, "foreign", "foreign", "late")
	})
}

// Up to RabbitMQ 4.2, a quorum queue frees nothing of a cancelled consumer whose node crashes.
func TestScanKeepsItsConsumerWhileItHoldsLetters(t *testing.T) {
	t.Parallel()
	l := newSingleLetters(t, amqp091.Table{})
	l.fill(3, 10)
	resume := l.pauseJobs()
	resend := l.start("resend", "--id", "0", "--id", "1")
	l.holds(l.dead, 0)
	l.awaitsConfirm()

	dead, err := l.QueueDeclarePassive(l.dead, true, false, false, false, nil)

	require.NoError(t, err)
	assert.Equal(t, 1, dead.Consumers)

	// That consumer gets this letter in the place of a removed one.
	l.adds(amqp091.Publishing{MessageId: "new"})
	resume()

	resend.ends(0)
	l.hasInOrder(l.queue, "0", "1")
	l.hasInOrder(l.dead, "2", "new")
}

// awaitsConfirm waits until a job has reached the paused queue of jobs.
func (l *letters) awaitsConfirm() {
	l.t.Helper()
	program := `{ok, Q} = rabbit_amqqueue:lookup(rabbit_misc:r(<<"/">>, queue, ` + erlangBinary(l.queue) + `)),
		{monitored_by, Publishers} = process_info(amqqueue:get_pid(Q), monitored_by),
		lists:any(fun(P) -> is_pid(P) andalso lists:member(P, rabbit_channel:list()) end, Publishers).`
	leasetest.Eventually(l.t, "a channel has published to the queue", func() bool { return strings.Contains(l.rabbitmqctl("eval", program), "true") })
}

func TestWrongNameOfAQueueGetsItsOwnAdvice(t *testing.T) {
	t.Parallel()
	l := newSingleLetters(t, withLimit())

	assert.Contains(t, l.start("resend", "4f1c").ends(1), "nor is there a queue 4f1c, so check that name; the id of a letter needs --id")
	confused := *l
	confused.queue = l.dead
	assert.Contains(t, confused.run("list", 1), "name the queue of jobs")
}
