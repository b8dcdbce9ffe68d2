package harness

import (
	"fmt"
	"maps"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// DeadLetters is a [World] whose queue dead-letters rejected jobs to the quorum queue named Dead.
type DeadLetters struct {
	*World
	Dead string
}

// NewDeadLetters declares a dead-letter queue, and recreates the world's queue so that it
// dead-letters into that queue. arguments are extra queue arguments for the world's queue.
func NewDeadLetters(t testing.TB, w *World, arguments amqp091.Table) *DeadLetters {
	t.Helper()
	d := &DeadLetters{w, w.Queue + ".dead"}
	all := amqp091.Table{"x-dead-letter-exchange": "", "x-dead-letter-routing-key": d.Dead}
	maps.Copy(all, arguments)
	_, err := w.Channel.QueueDelete(w.Queue, false, false, false)
	require.NoError(t, err)
	for queue, arguments := range map[string]amqp091.Table{w.Queue: all, d.Dead: {"x-queue-type": "quorum"}} {
		_, err = w.Channel.QueueDeclare(queue, true, false, false, false, arguments)
		require.NoError(t, err)
	}
	t.Cleanup(func() { _, _ = w.Channel.QueueDelete(d.Dead, false, false, false) })
	return d
}

// Fill publishes the given number of jobs straight to the dead-letter queue, which must be empty.
// Each job's message ID is its index. If change isn't nil, it can modify each job before the job is
// published.
func (d *DeadLetters) Fill(jobs int, change func(number int, job *amqp091.Publishing)) {
	d.T.Helper()
	for number := range jobs {
		job := amqp091.Publishing{MessageId: strconv.Itoa(number), DeliveryMode: amqp091.Persistent, Body: []byte("{}")}
		if change != nil {
			change(number, &job)
		}
		require.NoError(d.T, d.Channel.Publish("", d.Dead, false, false, job))
	}
	d.WaitForDepth(d.Dead, jobs)
}

// WaitForDepth waits until the queue holds exactly the given number of ready messages.
func (d *DeadLetters) WaitForDepth(queue string, messages int) {
	d.T.Helper()
	leasetest.Eventually(d.T, fmt.Sprint(queue, " has ", messages, " messages"), func() bool {
		q, err := d.Channel.QueueDeclarePassive(queue, true, false, false, false, nil)
		require.NoError(d.T, err)
		return q.Messages == messages
	})
}

// Command returns a `fencerider dead-letters` command that runs the named subcommand on the world's
// queue. The command logs in as the world's RabbitMQ user, and reads the password from stdin.
func (d *DeadLetters) Command(name string, flags ...string) *exec.Cmd {
	login := []string{"dead-letters", name, d.Queue, "--rabbitmq-user", d.AMQP.User.Username(), "--rabbitmq-password-file", "/dev/stdin"}
	cmd := exec.Command(Binary(d.T, "plain"), append(login, flags...)...)
	password, _ := d.AMQP.User.Password()
	cmd.Env, cmd.Stdin = append(os.Environ(), "FENCERIDER_AMQP_URL=amqp://"+d.AMQP.Host), strings.NewReader(password)
	return cmd
}

// AllowScans raises the delivery limit of the dead-letter queue, as the subcommands that work on
// individual messages require. services is the broker's directory, as passed to deploy/services.sh.
func (d *DeadLetters) AllowScans(services string) {
	d.T.Helper()
	MustRun(d.T, exec.Command("deploy/services.sh", "ctl", services,
		"set_policy", "--apply-to", "queues", d.Dead, "^"+d.Dead, `{"delivery-limit": 1000000}`))
}

// RabbitmqctlCommand returns a `fencerider dead-letters` command that runs the named subcommand on
// the world's queue, using rabbitmqctl. services is the broker's directory, as passed to
// deploy/services.sh.
func (d *DeadLetters) RabbitmqctlCommand(services, name string, flags ...string) *exec.Cmd {
	words := []string{"dead-letters", name, d.Queue, "--rabbitmqctl", "deploy/services.sh ctl " + services}
	cmd := exec.Command(Binary(d.T, "plain"), append(words, flags...)...)
	cmd.Env = append(os.Environ(), "FENCERIDER_AMQP_URL=amqp://"+d.AMQP.Host)
	return cmd
}

// ManagementAPICommand returns a `fencerider dead-letters` command that runs the named subcommand
// on the world's queue, using the RabbitMQ management API at the address management. The command
// has no PATH, so it can't fall back on rabbitmqctl.
func (d *DeadLetters) ManagementAPICommand(management, name string, flags ...string) *exec.Cmd {
	cmd := exec.Command(Binary(d.T, "plain"), append([]string{"dead-letters", name, d.Queue}, flags...)...)
	cmd.Env = []string{
		"FENCERIDER_AMQP_URL=amqp://" + d.AMQP.Host,
		"DEAD_LETTERS_API=http://" + d.AMQP.User.String() + "@" + management,
		"FENCERIDER_SOCKET_DIR=" + d.T.TempDir(),
	}
	return cmd
}

// NewBrokerWithManagementAPI starts a RabbitMQ server with the management plugin, any other given
// plugins, and the extra configuration text conf. It returns the broker and the address of its
// management API.
func NewBrokerWithManagementAPI(t testing.TB, conf string, plugins ...string) (*DedicatedBroker, string) {
	t.Helper()
	address := FreeAddr(t)
	_, port, _ := strings.Cut(address, ":")
	conf += "\nmanagement.tcp.ip = 127.0.0.1\nmanagement.tcp.port = " + port + "\n"
	return NewDedicatedBroker(t, conf, strings.Join(append(plugins, "rabbitmq_management"), ",")), address
}
