package manual

import (
	"fmt"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// fourTasks has the tasks of the manual. Order 7 is shipped until the file "shipped" exists.
const fourTasks = `import os, time, celery
app = celery.Celery('tasks', broker='amqp://guest:guest@localhost:5672')
app.conf.update(task_default_queue=os.environ['WORKER_QUEUE'], control_exchange=os.environ['WORKER_QUEUE'], task_acks_late=True)

@app.task
def ship(order: int) -> None:
    print(f'shipping {order}')
    while order == 7 and not os.path.exists('shipped'):
        time.sleep(0.05)

@app.task
def invoice(customer: str, order: int) -> None:
    print(f'invoice {order}, shipped: {os.path.exists("shipped")}')

@app.task
def welcome(user: int) -> None:
    print(f'welcome {user}')

@app.task
def nightly() -> None:
    print('good night')
`

func TestEachCeleryTaskGetsItsKeyAsPrinted(t *testing.T) {
	t.Parallel()
	leasetest.RequireTool(t, harness.Python, "-c", "import kombu, celery")
	x := newTerminal(t)
	t.Cleanup(func() { _ = x.Channel.ExchangeDelete(x.Queue, false, false) })
	x.write("tasks.py", fourTasks)
	delay := func(task, arguments string) {
		require.NoError(t, x.Channel.Publish("", x.Queue, false, false, amqp091.Publishing{
			ContentType: "application/json", Body: fmt.Appendf(nil, `[[%s],{},{}]`, arguments),
			Headers: amqp091.Table{"task": "tasks." + task, "id": task + arguments},
		}))
	}
	const worker = " -- python3 -m celery -A tasks worker -P threads -c 3"
	shown := x.codeBlocks("docs/celery.md", "Generate a rule for each task")

	delay("nightly", "")
	for n := 1; n <= 3; n++ {
		delay("ship", fmt.Sprint(n))
		delay("invoice", fmt.Sprint(`"ada",`, n))
		delay("welcome", fmt.Sprint(n))
	}
	run := x.start(x.addresses() + "fencerider dev --observe" + worker)
	run.waitForOutput("good night", "shipping 3", "invoice 3", "welcome 3")
	run.stop()
	report := strings.Split(strings.TrimSpace(strings.ReplaceAll(shown[2], `"celery"`, `"`+x.Queue+`"`)), "\n    ")
	x.start(shown[1]).expectExit(0, report...)

	run = x.start(x.addresses() + "fencerider dev --policy policy.yaml" + worker)
	delay("ship", "7")
	run.waitForOutput("shipping 7")
	delay("invoice", `"ada",7`)
	delay("welcome", "7")
	delay("nightly", "")
	run.waitForOutput("released (key user:7", "released (key tasks.nightly")

	x.write("shipped", "")
	run.waitForOutput("invoice 7, shipped: True", "released (key order:7, token 2)")
}
