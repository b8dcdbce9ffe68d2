package rabbit

import (
	"testing"

	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/fence"
)

func TestReplyWithAForgottenLeaseIDGetsNoOtherAttemptsLease(t *testing.T) {
	t.Parallel()
	r := newRetrying(t, "with_job")
	d := gets(t, r.jobs, "job")
	reply := func(lease, text string) amqp091.Publishing {
		return amqp091.Publishing{CorrelationId: d.CorrelationId, Headers: amqp091.Table{fence.HeaderLease: lease}, Body: []byte(text)}
	}

	r.sends(reply("lease_of_an_earlier_sidecar", "stale"), false)
	r.sends(reply(r.pool.leases.Refs[0].LeaseID, "valid"), true)

	r.arrived("valid+")
}

func TestRetryMessageWithTheLeaseIDThatItsJobArrivedWithPasses(t *testing.T) {
	t.Parallel()
	r := newRetrying(t, "with_job")
	must(t, gets(t, r.jobs, "job").Ack(false))
	job := amqp091.Publishing{Headers: amqp091.Table{"target": "x", fence.HeaderLease: "lease_of_the_producer"}, Body: []byte("next")}
	must(t, r.direct.PublishWithContext(t.Context(), "", r.queue, false, false, job))

	r.sends(retryMessageOf(gets(t, r.jobs, "next")), true)

	r.arrived("next+")
}
