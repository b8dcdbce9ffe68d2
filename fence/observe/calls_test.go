package observe

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/fence/runs"
	"github.com/starintel/fencerider/fence/traffic"
)

func TestCallNeedsNoLeaseThatItsWorkerHolds(t *testing.T) {
	const (
		job     = "job {\"url\":\"%\"}\n"
		call    = "call prices {\"url\":\"%\",\"n\":1}\n"
		serve   = "request-comes prices {\"url\":\"%\",\"n\":1}\n"
		reply   = "reply-comes {\"url\":\"%\"}\n"
		write   = "write db % {}\n"
		ack     = "ack\n"
		another = "job {\"url\":\"2%\"}\nwrite db 2% {}\nack\n"
		// The reply is a job, which writes before its acknowledgement.
		resume = "reply-job {\"url\":\"%\"}\nwrite db % {}\nwrite db % {}\nack\n"
	)
	for name, c := range map[string]struct {
		script, keys, leased string
		ownWorkflow          bool
	}{
		"after the acknowledgement":  {job + ack + call + reply + write, "", "jobs", true},
		"around the acknowledgement": {job + call + ack + reply + write, "", "jobs", true},
		"without documents":          {job + ack + call + reply, "", "jobs", true},
		"with the body of its job":   {job + ack + "call prices {\"url\":\"%\"}\nreply-comes {}\n", "", "jobs", true},
		"to itself":                  {job + ack + call + serve + reply + write, "", "jobs", true},
		"that the user denies":       {job + ack + call + serve + reply + write, "prices=url", "jobs prices", true},
		"for another job's target":   {another + job + strings.ReplaceAll(call+serve, "%", "2%") + reply + write, "", "jobs", true},
		"for a target of no job":     {job + strings.ReplaceAll(call+serve, "%", "2%") + reply + write, "", "jobs prices", true},
		"without a reply":            {job + ack + call + write, "", "jobs", false},
		"whose reply is a job":       {job + call + ack + resume, "", "jobs inbox", false},
		"beside a foreign write":     {job + call + write + ack + resume + write, "", "jobs inbox", true},
		"from an API to its own job": {call + serve + "reply-comes {}\n" + write, "", "prices", false},
	} {
		t.Run(name, func(t *testing.T) {
			text := suggested(t, c.script+ack, 4, strings.Fields("url "+c.keys)...)
			p, err := policy.Parse([]byte(text), policy.ParseOptions{})
			require.NoError(t, err, text)
			for _, queue := range []string{"jobs", "prices", "inbox"} {
				assert.Equal(t, strings.Contains(c.leased, queue), p.OnDelivery(queue), "leases for %s in\n%s", queue, text)
			}
			assert.Equal(t, c.ownWorkflow, strings.Contains(text, "workflow_name:"), text)
		})
	}
}

func TestDirectReplyIsSeenAfterManyUnansweredRequests(t *testing.T) {
	const address = "amq.rabbitmq.reply-to"
	w := newWorker(t, "")
	for n := range 1000 {
		w.play("job {\"url\":\"u%\"}\ncall mails [\"u%\"]\nwrite db u% {}\nack", fmt.Sprint(n))
	}
	require.NotContains(t, w.o.opts.Traffic.Suggest(), "workflow_name")

	w.job(`{"url":"last"}`)
	w.o.Publish(traffic.Message{RoutingKey: "prices"}, runs.Message{RoutingKey: "prices", ReplyTo: address})
	require.NoError(t, w.Deliver(Delivery{
		Consumer: traffic.Consumer{Queue: address, AutoAck: true},
		Message:  traffic.Message{RoutingKey: address + ".g1h2AA5yZXBseUA"},
	}))
	assert.Contains(t, w.o.opts.Traffic.Suggest(), `workflow_name: "jobs-caller"`)
}
