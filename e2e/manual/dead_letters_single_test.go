package manual

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

const tasksToSend = `
import tasks
tasks.hang.apply_async(['order-7'], task_id='5d1ba08a-7', priority=0)
tasks.hang.apply_async(['order-8'], task_id='5d1ba08a-8', priority=0)
`

func TestSingleLettersOfCeleryAsPrinted(t *testing.T) {
	t.Parallel()
	s := newDeadLetterShop(t, ofType("quorum"))
	worker := s.work(s.celery(harness.Python), "")
	s.write("send.py", tasksToSend)
	s.start(harness.Python + " send.py").expectExit(0)
	s.awaitDeadLetters(2)
	export, _, _ := strings.Cut(s.commandsOf("Resend all jobs"), "\n")
	printed := strings.Split(s.commandsOf("Resend or delete individual jobs"), "\n")
	withID := func(line, id string) string { return export + "\n" + line[:strings.Index(line, "--id")] + "--id " + id }

	leasetest.Eventually(t, "the list has each task with its key", func() bool {
		list := s.start(printed[0]) // it takes the broker's address from dev
		list.expectExit(0, "rejected")
		return strings.Contains(list.out.String(), "tasks.hang  5d1ba08a-7  order-7") &&
			strings.Contains(list.out.String(), "tasks.hang  5d1ba08a-8  order-8")
	})
	worker.stop()

	s.start(withID(printed[1], "5d1ba08a-8")).expectExit(0, "(id 5d1ba08a-8): resent")
	s.start(withID(printed[2], "5d1ba08a-7")).expectExit(0, "(id 5d1ba08a-7): deleted")

	assert.Zero(t, s.queueDepth(s.dead))
	again := s.work(s.celery(harness.Python), "")
	again.waitForOutput("tasks.hang[5d1ba08a-8]")
	s.awaitDeadLetters(1)
	assert.NotContains(t, again.out.String(), "5d1ba08a-7")
}

func TestDeadLettersKeepTheirOrderWhenTheBrokerAbortsAScan(t *testing.T) {
	t.Parallel()
	broker := harness.NewDedicatedBroker(t, "", "")
	for name, end := range map[string]func(){
		"closed connection": func() {
			broker.RunServicesScript("ctl", "close_all_connections", "by a test")
		},
		"restart": func() {
			broker.Stop()
			broker.Start()
		},
		"SIGKILL": func() {
			broker.Kill()
			broker.Stop()
			broker.Start()
		},
	} {
		t.Run(name, func(t *testing.T) {
			const messages, firstBatch = 250, 100
			w := harness.NewWorld(t)
			w.UseBroker(broker)
			d := harness.NewDeadLetters(t, w, nil)
			d.AllowScans(broker.Dir())
			d.Fill(messages, nil)
			// An earlier look leaves the letters in the queue's list of returns.
			harness.MustRun(t, d.RabbitmqctlCommand(broker.Dir(), "list"))
			// The command prints its first batch only when its output is read, and holds the other letters until then.
			resend := d.RabbitmqctlCommand(broker.Dir(), "resend", "--kind", "*")
			output, full := fullPipe(t)
			resend.Stdout = full
			require.NoError(t, resend.Start())
			require.NoError(t, full.Close())
			d.WaitForDepth(d.Queue, firstBatch)
			leasetest.Eventually(t, "the first batch is removed", func() bool {
				ask := fmt.Sprintf(`{ok, Q} = rabbit_amqqueue:lookup(rabbit_misc:r(<<"/">>, queue, <<"%s">>)),
					{ok, {_, #{num_checked_out := Held}}, _} = ra:leader_query(amqqueue:get_pid(Q), {rabbit_fifo, overview, []}), {held, Held}.`, d.Dead)
				said := harness.MustRun(t, exec.Command("deploy/services.sh", "ctl", broker.Dir(), "eval", ask))
				return strings.Contains(said, fmt.Sprintf("{held,%d}", messages-firstBatch))
			})

			end()

			require.NoError(t, output.Close())
			var exit *exec.ExitError
			require.ErrorAs(t, resend.Wait(), &exit)
			connection, err := amqp091.Dial(broker.URL.String())
			require.NoError(t, err)
			t.Cleanup(func() { _ = connection.Close() })
			d.Channel, err = connection.Channel()
			require.NoError(t, err)
			// A queue that replays its log also counts the letters from before the look, so only a delivery shows their return.
			var left []int
			leasetest.Eventually(t, "the letters have returned", func() bool {
				left = append(left, drain(d, d.Dead)...)
				return len(left) >= messages-firstBatch
			})
			assert.Equal(t, numberRange(firstBatch, messages, 1), left)
		})
	}
}
