package deploy

import (
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient/leasetest"
)

const builtBinary = "../.cache/deploy/fencerider"

// build compiles the binary with the tags of the other tests, whose packages are in Go's cache.
var build = sync.OnceValues(func() ([]byte, error) {
	return exec.Command("go", "build", "-tags", "failpoint", "-o", builtBinary, "../cmd/fencerider").CombinedOutput()
})

// withScriptAndCommand runs a test with dead-letters.sh, and with `fencerider dead-letters`.
func withScriptAndCommand(t *testing.T, test func(*testing.T, *letters)) {
	t.Run("script", func(t *testing.T) {
		test(t, newLetters(t, copied(t, "rabbitmq/dead-letters.sh")))
	})
	t.Run("command", func(t *testing.T) {
		l := newLetters(t, builtBinary, "dead-letters")
		output, err := build()
		require.NoError(t, err, "%s", output)
		test(t, l)
	})
}

// letters is a queue of jobs. Its name needs quoting in a shell, in Erlang and in a pattern.
type letters struct {
	*amqp091.Channel
	t                     *testing.T
	services, queue, dead string
	version               string
	program               []string
}

func newLetters(t *testing.T, program ...string) *letters {
	t.Helper()
	l := &letters{t: t, services: leasetest.Service(t, "FENCERIDER_TEST_SERVICES_DIR"), queue: rand.Text() + ` "jobs+(1`}
	l.dead, l.program = l.queue+".dead", program
	conn, err := amqp091.Dial(leasetest.Service(t, "FENCERIDER_TEST_AMQP_URL"))
	require.NoError(t, err)
	l.version = fmt.Sprint(conn.Properties["version"])
	l.Channel, err = conn.Channel()
	require.NoError(t, err)
	t.Cleanup(func() {
		_, _ = l.QueueDelete(l.queue, false, false, false)
		_, _ = l.QueueDelete(l.dead, false, false, false)
		_ = conn.Close()
	})
	return l
}

// run runs a command of the program, expects an exit code, and returns the output.
func (l *letters) run(command string, code int, env ...string) string {
	l.t.Helper()
	cmd := exec.Command(l.program[0], slices.Concat(l.program[1:], []string{command, l.queue})...)
	cmd.Env = append(append(os.Environ(), "RABBITMQCTL=./services.sh ctl "+l.services), env...)
	out, _ := cmd.CombinedOutput()
	require.Equal(l.t, code, cmd.ProcessState.ExitCode(), "%s", out)
	return string(out)
}

// userSetsPolicy sets a policy for every queue whose name begins like that of the jobs.
func (l *letters) userSetsPolicy(name, priority, definition string) {
	l.t.Helper()
	pattern := "^" + regexp.QuoteMeta(l.queue)
	l.rabbitmqctl("set_policy", "--priority", priority, l.queue+name, pattern, definition)
}

func (l *letters) rabbitmqctl(args ...string) string {
	l.t.Helper()
	out, err := exec.Command("./services.sh", append([]string{"ctl", l.services}, args...)...).CombinedOutput()
	require.NoError(l.t, err, "%s", out)
	return string(out)
}

func (l *letters) declare(queue string, arguments amqp091.Table) {
	l.t.Helper()
	_, err := l.QueueDeclare(queue, true, false, false, false, arguments)
	require.NoError(l.t, err)
}

func (l *letters) take(queue string) (d amqp091.Delivery) {
	l.t.Helper()
	leasetest.Eventually(l.t, "a message is in "+queue, func() (found bool) {
		var err error
		d, found, err = l.Get(queue, false)
		require.NoError(l.t, err)
		return found
	})
	return d
}

func (l *letters) workerRejects(job amqp091.Publishing) {
	l.t.Helper()
	require.NoError(l.t, l.Publish("", l.queue, false, false, job))
	require.NoError(l.t, l.take(l.queue).Reject(false))
}

func (l *letters) holds(queue string, messages int) {
	l.t.Helper()
	leasetest.Eventually(l.t, queue+" has its messages", func() bool {
		q, err := l.QueueDeclarePassive(queue, true, false, false, false, nil)
		require.NoError(l.t, err)
		return q.Messages == messages
	})
}

func TestDeadLettersKeepTheUsersPolicyAndOutlastAFullQueue(t *testing.T) {
	t.Parallel()
	withScriptAndCommand(t, func(t *testing.T, l *letters) {
		l.userSetsPolicy("short", "7", `{"max-length": 1, "overflow": "reject-publish"}`)
		l.declare(l.queue, nil)

		assert.Contains(t, l.run("keep", 0), "has a copy of your policy")
		assert.NotRegexp(t, "created|set the|bound", l.run("keep", 0))

		l.workerRejects(amqp091.Publishing{Body: []byte("first"), MessageId: "1", UserId: "guest", Headers: amqp091.Table{"task": "ship"}})
		l.workerRejects(amqp091.Publishing{Body: []byte("second")})
		l.workerRejects(amqp091.Publishing{Body: []byte("third")})
		l.holds(l.dead, 3)

		assert.Contains(t, l.run("resend", 1), "1 of 3 were sent again")
		l.holds(l.dead, 2)
		job := l.take(l.queue)
		assert.Equal(t, []string{"first", "1", "guest"}, []string{string(job.Body), job.MessageId, job.UserId})
		assert.Equal(t, amqp091.Table{"task": "ship"}, job.Headers)
	})
}

func TestDeadLettersKeepAPolicyThatOnlyRabbitMQCanMatch(t *testing.T) {
	t.Parallel()
	withScriptAndCommand(t, func(t *testing.T, l *letters) {
		vhost := rand.Text()
		l.rabbitmqctl("add_vhost", vhost)
		t.Cleanup(func() { l.rabbitmqctl("delete_vhost", vhost) })
		l.rabbitmqctl("set_policy", "-p", vhost, "--priority", "1", "matching", `\h"jobs`, `{"max-length": 11}`)
		l.rabbitmqctl("set_policy", "-p", vhost, "--priority", "2", "other", `^(?|mail|post)`, `{"max-length": 22}`)

		l.run("keep", 0, "VHOST="+vhost)

		assert.Regexp(t, `fencerider\..*"max-length":11`, l.rabbitmqctl("list_policies", "-p", vhost))
	})
}

// Debian's rabbitmqctl passes root's arguments through a second shell.
func TestProgramForDeadLettersHasNothingThatAShellChanges(t *testing.T) {
	assert.NotRegexp(t, "[`$\\\\]", read(t, "rabbitmq/dead-letters.erl"))
}

func TestDeadLettersAreKeptThroughDebiansRabbitmqctl(t *testing.T) {
	t.Parallel()
	leasetest.Needs(t, "test", "-x", "/usr/sbin/rabbitmqctl")
	withScriptAndCommand(t, func(t *testing.T, l *letters) {
		l.declare(l.queue, nil)

		l.run("keep", 0, "FENCERIDER_TEST_WRAPPER=1")
		l.workerRejects(amqp091.Publishing{Body: []byte("job")})

		assert.Equal(t, "job", string(l.take(l.dead).Body))
	})
}

func TestDeadLettersRepairAPolicyThatMissesItsQueue(t *testing.T) {
	t.Parallel()
	withScriptAndCommand(t, func(t *testing.T, l *letters) {
		l.declare(l.queue, nil)
		keys := fmt.Sprintf(`{"dead-letter-exchange": %q}`, l.queue+".dead-letters")
		for pattern, kind := range map[string]string{"^orders&new$": "queues", "^" + regexp.QuoteMeta(l.queue) + "$": "exchanges"} {
			l.rabbitmqctl("eval", fmt.Sprintf(`ok = rabbit_policy:parse_set(<<"/">>, %s, %s, %s, "1", <<"%s">>, <<"test">>).`,
				erlangBinary("fencerider."+l.queue), erlangBinary(pattern), erlangBinary(keys), kind))

			l.run("keep", 0)
			l.workerRejects(amqp091.Publishing{})

			require.NoError(t, l.take(l.dead).Ack(false))
		}
	})
}

// erlangBinary writes a text as numbers, which also pass Debian's rabbitmqctl.
func erlangBinary(text string) string {
	return strings.NewReplacer("[", "<<", "]", ">>", " ", ",").Replace(fmt.Sprintf("%d", []byte(text)))
}

func TestDeadLettersCopyTheKeysForMirroringOnlyBeforeRabbitMQ4(t *testing.T) {
	t.Parallel()
	withScriptAndCommand(t, func(t *testing.T, l *letters) {
		l.declare(l.queue, nil)
		if l.version < "4" {
			l.userSetsPolicy("ha", "0", `{"ha-mode": "exactly", "ha-params": 1, "max-length": 7}`)
		} else {
			// An upgrade leaves this policy, which the broker would refuse today.
			l.rabbitmqctl("eval", fmt.Sprintf(`rabbit_db_rtparams:set(<<"/">>, <<"policy">>, %s, [{<<"pattern">>, %s}, {<<"priority">>, 0},
				{<<"apply-to">>, <<"queues">>}, {<<"definition">>, [{<<"ha-mode">>, <<"all">>}, {<<"max-length">>, 7}]}]).`,
				erlangBinary(l.queue), erlangBinary("^"+regexp.QuoteMeta(l.queue))))
		}

		output := l.run("keep", 0)

		assert.Contains(t, output, `"max-length":7`)
		assert.Equal(t, l.version < "4", strings.Contains(output, `"ha-mode"`), output)
		assert.Equal(t, l.version >= "4", strings.Contains(output, "leaves out ha-mode"), output)
	})
}

func TestDeadLettersNameAMissingBinding(t *testing.T) {
	t.Parallel()
	withScriptAndCommand(t, func(t *testing.T, l *letters) {
		l.declare(l.queue, nil)
		l.run("keep", 0)
		require.NoError(t, l.QueueUnbind(l.dead, "", l.queue+".dead-letters", nil))

		assert.Contains(t, l.run("keep", 0), "bound to the queue "+l.dead)

		l.workerRejects(amqp091.Publishing{})
		l.holds(l.dead, 1)
	})
}

func TestDeadLettersAdviseNoKeepForAQueueWithItsOwnExchange(t *testing.T) {
	t.Parallel()
	withScriptAndCommand(t, func(t *testing.T, l *letters) {
		l.declare(l.queue, amqp091.Table{"x-dead-letter-exchange": "amq.direct"})

		output := l.run("count", 1)

		assert.Contains(t, output, "has its own dead-letter exchange")
		assert.NotContains(t, output, "keep creates it")
	})
}

func TestDeadLettersWarnOfAnOperatorPolicyThatRemovesThem(t *testing.T) {
	t.Parallel()
	withScriptAndCommand(t, func(t *testing.T, l *letters) {
		l.rabbitmqctl("set_operator_policy", "--apply-to", "queues", l.queue, "^"+regexp.QuoteMeta(l.queue), `{"message-ttl": 3000}`)

		assert.Contains(t, l.run("keep", 0), "warning: the message-ttl of the operator policy "+l.queue)
	})
}

// As in a container, no signal reaches this rabbitmqctl, and its output stays open.
// RabbitMQ skips a policy with a delivery limit for a classic queue, and applies the next one.
func TestDeadLettersWarnOfAnOperatorPolicyBelowASkippedOne(t *testing.T) {
	t.Parallel()
	l := newLetters(t, copied(t, "rabbitmq/dead-letters.sh"))
	l.declare(l.dead, nil)
	name := l.queue[:strings.Index(l.queue, " ")]
	l.rabbitmqctl("set_operator_policy", "--apply-to", "queues", name+"-ttl", "^"+name, `{"message-ttl": 1000}`)
	l.rabbitmqctl("set_operator_policy", "--apply-to", "queues", "--priority", "1", name+"-limit", "^"+name, `{"delivery-limit": 5}`)

	assert.Contains(t, l.run("keep", 0), "the message-ttl of the operator policy "+name+"-ttl removes dead letters")
}

func TestCtrlCStopsAResendInsideTheBroker(t *testing.T) {
	t.Parallel()
	const total = 20_000
	l := newLetters(t)
	output, err := build()
	require.NoError(t, err, "%s", output)
	l.declare(l.queue, nil)
	l.declare(l.dead, nil)
	for range total {
		require.NoError(t, l.Publish("", l.dead, false, false, amqp091.Publishing{DeliveryMode: amqp091.Persistent}))
	}
	l.holds(l.dead, total)
	moved := func() int {
		q, err := l.QueueDeclarePassive(l.queue, true, false, false, false, nil)
		require.NoError(t, err)
		return q.Messages
	}
	detached := secretFile(t, `./services.sh ctl `+l.services+` "$@" >/dev/null 2>&1`)
	var said strings.Builder
	resend := exec.Command(builtBinary, "dead-letters", "resend", l.queue, "--rabbitmqctl", "sh "+detached)
	resend.Stderr, resend.SysProcAttr = &said, &syscall.SysProcAttr{Setpgid: true}
	require.NoError(t, resend.Start())
	leasetest.Eventually(t, "the resend has begun", func() bool { return moved() > 0 })

	require.NoError(t, syscall.Kill(-resend.Process.Pid, syscall.SIGINT))
	require.Error(t, resend.Wait())

	atEnd := moved()
	l.rabbitmqctl("list_users") // this takes the time of many jobs
	require.Equal(t, atEnd, moved())
	assert.Contains(t, said.String(), "interrupted")
	assert.Less(t, atEnd, total)
	l.holds(l.dead, total-atEnd)
}

func TestDeadLettersAreKeptWithoutStandardInput(t *testing.T) {
	t.Parallel()
	withScriptAndCommand(t, func(t *testing.T, l *letters) {
		l.declare(l.queue, nil)
		deaf := secretFile(t, `./services.sh ctl `+l.services+` "$@" </dev/null`)

		l.run("keep", 0, "RABBITMQCTL=sh "+deaf)
		l.workerRejects(amqp091.Publishing{Body: []byte("job")})

		assert.Equal(t, "job", string(l.take(l.dead).Body))
	})
}

func TestDeadLettersLeaveTheUsersExchangeAlone(t *testing.T) {
	t.Parallel()
	for name, setExchange := range map[string]func(*letters){
		"in the arguments": func(l *letters) {
			l.declare(l.queue, amqp091.Table{"x-dead-letter-exchange": "amq.direct"})
		},
		"in a policy": func(l *letters) {
			l.declare(l.queue, nil)
			l.userSetsPolicy("own", "0", `{"dead-letter-exchange": "amq.direct"}`)
			assert.Contains(l.t, l.run("keep", 0), "keeps its own dead-letter exchange")
		},
	} {
		t.Run(name, func(t *testing.T) {
			withScriptAndCommand(t, func(t *testing.T, l *letters) {
				own, err := l.QueueDeclare("", false, false, true, false, nil)
				require.NoError(t, err)
				require.NoError(t, l.QueueBind(own.Name, l.queue, "amq.direct", false, nil))
				l.run("keep", 0)

				setExchange(l)
				l.workerRejects(amqp091.Publishing{})

				l.holds(own.Name, 1)
			})
		})
	}
}

func TestDeadLettersNameWhatIsWrong(t *testing.T) {
	t.Parallel()
	withScriptAndCommand(t, func(t *testing.T, l *letters) {
		assert.Contains(t, l.run("resent", 2), "resend")
		assert.Contains(t, l.run("keep", 1, "RABBITMQCTL=false"), "must reach a running RabbitMQ")
		assert.Contains(t, l.run("keep", 1, "VHOST=absent"), "no virtual host absent")
		assert.Contains(t, l.run("resend", 1), "keep creates it")

		l.declare(l.dead, amqp091.Table{"x-message-ttl": 1000})
		assert.Contains(t, l.run("keep", 1), "message-ttl would remove dead letters")
		assert.Contains(t, l.run("resend", 1), "declare it first")

		l.userSetsPolicy("a", "0", `{"max-length": 1}`)
		l.userSetsPolicy("b", "0", `{"max-length": 2}`)
		assert.Contains(t, l.run("keep", 1), "different priorities")
	})
}
