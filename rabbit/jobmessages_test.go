package rabbit

import (
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/fence/jobs/runs"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/settle"
	"github.com/starintel/fencerider/rabbit/wire"
)

// retrying is a worker with one job of the target x. The policy has no rule about messages.
type retrying struct {
	*setup
	pool *testPool
	ch   *amqp091.Channel
	jobs <-chan amqp091.Delivery
	// out is the queue of retries and replies.
	out string
	// skipped is added to the time by which the runs of jobs expire, in nanoseconds.
	skipped atomic.Int64
}

func newRetrying(t *testing.T, rule string, mod ...func(*Options)) *retrying {
	t.Helper()
	r := &retrying{}
	r.setup, r.pool = newPoolSetup(t, "hold", mod...)
	p, err := policy.Parse([]byte(`
version: 2
defaults: {tenant_id: t, program_id: p, target_namespace: n, actor_name: a}
rabbit: {acks: [{queue: "`+r.queue+`", identity: {target_id: "{header.target}"}, acquire: on_delivery, retry_and_reply: `+rule+`}]}
`), policy.ParseOptions{})
	must(t, err)
	r.policy, r.out = p, r.queueWith(nil)
	r.server.attempts = runs.NewTable(func() time.Time { return time.Now().Add(time.Duration(r.skipped.Load())) })
	job := amqp091.Publishing{Headers: amqp091.Table{"target": "x"}, ReplyTo: r.out, CorrelationId: "request", Body: []byte("job")}
	must(t, r.direct.PublishWithContext(t.Context(), "", r.queue, false, false, job))
	_, r.ch = r.worker()
	must(t, r.ch.Confirm(false))
	r.jobs = consumes(t, r.ch, r.queue)
	return r
}

// sends publishes a message, and checks whether it is confirmed.
func (r *retrying) sends(m amqp091.Publishing, want bool) {
	r.t.Helper()
	got := confirm(r.t, r.ch, func() (*amqp091.DeferredConfirmation, error) {
		return r.ch.PublishWithDeferredConfirmWithContext(r.t.Context(), "", r.out, false, false, m)
	})
	if got != want {
		r.t.Fatalf("the message %q is confirmed: %v, want %v", m.Body, got, want)
	}
}

func (r *retrying) replies(text string) {
	r.t.Helper()
	r.sends(amqp091.Publishing{CorrelationId: "request", Body: []byte(text)}, true)
}

func retryMessageOf(d amqp091.Delivery) amqp091.Publishing {
	return amqp091.Publishing{Headers: d.Headers, Body: d.Body}
}

// arrived checks the bodies in the queue of retries and replies. A message with a stamp has a plus sign behind its body.
func (r *retrying) arrived(want ...string) {
	r.t.Helper()
	var got []string
	for {
		d, ok, err := r.direct.Get(r.out, true)
		must(r.t, err)
		if !ok {
			break
		}
		if d.Headers[fence.HeaderToken] != nil {
			d.Body = append(d.Body, '+')
		}
		got = append(got, string(d.Body))
	}
	if !slices.Equal(got, want) {
		r.t.Errorf("the queue has %q, want %q", got, want)
	}
}

// settled waits until the broker has got everything that the worker has sent.
func (r *retrying) settled() {
	_, err := r.ch.QueueDeclarePassive(r.out, false, false, false, false, nil)
	must(r.t, err)
}

func TestRetryMessageAndReplyOfAValidAttemptPass(t *testing.T) {
	t.Parallel()
	r := newRetrying(t, "with_job")
	d := gets(t, r.jobs, "job")
	r.replies("progress")
	r.sends(amqp091.Publishing{Headers: d.Headers, Body: []byte("other")}, false)
	must(t, d.Reject(false))
	r.settled()
	r.sends(retryMessageOf(d), true)
	r.replies("late")
	r.arrived("progress+", "job", "late")
}

func TestRetryMessageAndReplyOfAStaleAttemptAreDiscarded(t *testing.T) {
	t.Parallel()
	r := newRetrying(t, "with_job")
	d := gets(t, r.jobs, "job")
	r.pool.lose(r.server, r.pool.leases.Refs[0])
	r.sends(retryMessageOf(d), true)
	// The next run cannot start before the reply has come.
	r.pool.occupy("x", true)
	must(t, d.Ack(false))
	r.replies("failure")
	r.pool.occupy("x", false)
	gets(t, r.jobs, "job")
	r.replies("success")
	r.arrived("success+")
}

// The worker may go on with a job for a long time after the job's channel has closed.
func TestLateRetryMessageOfAnAttemptWithoutAChannelIsDiscarded(t *testing.T) {
	t.Parallel()
	r := newRetrying(t, "with_job")
	retry := retryMessageOf(gets(t, r.jobs, "job"))
	must(t, r.ch.Close())
	r.skipped.Store(int64(2 * runs.EndedRetention))
	_, r.ch = r.worker()
	must(t, r.ch.Confirm(false))
	r.sends(retry, true)
	r.arrived()
}

func TestJobIsRetriedWhenTheStoreRefusesItsRetryMessage(t *testing.T) {
	t.Parallel()
	r := newRetrying(t, "with_job")
	var away atomic.Bool
	r.gate.Refuse = func(_ leaseclient.Ref, commits []leaseclient.Commit) error {
		if away.Load() && !settle.IsAck(commits[0].Effect) {
			return &leaseclient.Error{Code: leaseclient.CodeUnavailable, Op: "begin"}
		}
		return nil
	}
	d := gets(t, r.jobs, "job")
	away.Store(true)
	r.sends(retryMessageOf(d), true)
	away.Store(false)
	r.replies("will be retried")
	must(t, d.Ack(false))
	gets(t, r.jobs, "job")
	r.arrived()
}

func TestRetryMessageTooLargeForTheLogPassesAndIsCounted(t *testing.T) {
	t.Parallel()
	var unfenced atomic.Int64
	r := newRetrying(t, "with_job", func(o *Options) {
		o.MaxPayload, o.OnUnfenced = 1, func(_, _, _ string) { unfenced.Add(1) }
	})
	r.sends(retryMessageOf(gets(t, r.jobs, "job")), true)
	r.arrived("job")
	if n := unfenced.Load(); n != 1 {
		t.Errorf("%d messages are counted as unfenced, want 1", n)
	}
}

func TestJobIsKeptWhenThePolicyRefusesItsRetryMessage(t *testing.T) {
	t.Parallel()
	core, logs := observer.New(zap.WarnLevel)
	r := newRetrying(t, "by_rules", func(o *Options) { o.Logger = zap.New(core) })
	d := gets(t, r.jobs, "job")
	r.sends(retryMessageOf(d), false)
	must(t, d.Reject(false))
	gets(t, r.jobs, "job")
	r.arrived()
	if logs.FilterMessageSnippet("add `retry_and_reply: with_job`").Len() != 1 {
		t.Errorf("the log does not name the missing rule: %v", logs.All())
	}
}

func TestRefusedAckDoesNotRetryAJobThatSentItsRetryMessage(t *testing.T) {
	t.Parallel()
	r := newRetrying(t, "with_job")
	r.gate.Refuse = func(_ leaseclient.Ref, commits []leaseclient.Commit) error {
		if settle.IsAck(commits[0].Effect) {
			return &leaseclient.Error{Code: leaseclient.CodeUnavailable, Op: "begin"}
		}
		return nil
	}
	next := amqp091.Publishing{Headers: amqp091.Table{"target": "x"}, Body: []byte("next")}
	must(t, r.direct.PublishWithContext(t.Context(), "", r.queue, false, false, next))
	d := gets(t, r.jobs, "job")
	r.sends(retryMessageOf(d), true)
	must(t, d.Ack(false))
	gets(t, r.jobs, "next")
	r.arrived("job+")
}

func TestMessageOfAStaleAttemptClosesNoChannelOfOtherJobs(t *testing.T) {
	t.Parallel()
	s, out := newResultSetup(t, func() {})
	s.gate.Refuse = func(ref leaseclient.Ref, _ []leaseclient.Commit) error {
		if ref.Identity.TargetID == "x" {
			return &leaseclient.Error{Code: leaseclient.CodeLost, Op: "begin"}
		}
		return nil
	}
	s.jobs("x", "y")
	ch, msgs := s.consumer(2, false)
	lost, other := gets(t, msgs, "0"), gets(t, msgs, "1")
	finishes(t, lost, ch, out, 1, 1)
	finishes(t, other, ch, out, 1, 1)
	gets(t, msgs, "0")
	s.arrive(out, 1)
}

// The worker moves delayed jobs back into their queue. Such a message has the body of a stale attempt, but is the job itself.
func TestJobFromADelayQueueIsNoRetryMessageOfItsStaleAttempt(t *testing.T) {
	t.Parallel()
	for body, want := range map[string]string{jobOfX: "broker basic.publish 1", `{"target": "y"}`: ""} {
		d := consuming(t, nil, "", "with_job", nil)
		d.delivers("jobs", jobOfX, nil)
		d.sends(closeFrame(1))
		d.broker.put(closeOKFrame(1))
		d.sends(openFrame(1), consumeFrame("delay"))
		d.delivers("delay", body, nil)
		assert.Equal(t, want, d.sends(messageFrames("jobs", jobOfX, nil, "")).String(), "after the delivery of %s", body)
	}
}

func TestJobIsRetriedIfABrokerCloseDropsItsRetryMessage(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		retries, body string
		runsAgain     bool
	}{{"with_job", jobOfX, true}, {"with_job", "another message", false}, {"by_rules", jobOfX, false}} {
		d := consuming(t, nil, "", c.retries, nil)
		d.delivers("jobs", jobOfX, nil)
		d.sends(openFrame(2))
		d.broker.put(closeFrame(2))
		d.worker.until(wire.ChannelClose)
		d.sends(publishFrames(2, "", "retries", []byte(c.body)))
		assert.Equal(t, !c.runsAgain, strings.Contains(d.sends(ackFrame(1)).String(), "broker basic.ack"), "%+v: acknowledged", c)
	}
}

func TestJobIsKeptWhenThePolicyRefusesAMessageThatLooksLikeItsRetry(t *testing.T) {
	t.Parallel()
	for body, retry := range map[string]bool{`{"target": "x", "try": 2}`: true, `{"note": "x"}`: false} {
		core, logs := observer.New(zap.WarnLevel)
		d := consuming(t, nil, "", "by_rules", func(o *Options) { o.Logger = zap.New(core) })
		d.delivers("jobs", jobOfX, nil)
		assert.Equal(t, "worker basic.nack 1 1", d.sends(messageFrames("jobs", body, nil, "")).String())
		assert.Equal(t, retry, logs.FilterMessageSnippet("add a rule for its exchange").Len() == 1, "%s: the log names the rule", body)
		assert.Equal(t, !retry, strings.Contains(d.sends(ackFrame(1)).String(), "broker basic.ack"), "%s: acknowledged", body)
	}
}

func TestMessageThatNoRuleFencesIsCounted(t *testing.T) {
	t.Parallel()
	var unfenced atomic.Int64
	d := newScripted(t, script{
		policy: rabbitPolicy(t, `{unmatched: pass, rules: [{exchange: "", routing_key: free, fence: off},
  {exchange: "", routing_key: log, lease: in_hand, unidentified: pass}]}`),
		options: func(o *Options) { o.OnUnfenced = func(_, _, _ string) { unfenced.Add(1) } },
	}).opened()
	for key, counted := range map[string]int64{"free": 0, "log": 1, "other": 1} {
		assert.Equal(t, "broker basic.publish 1", d.sends(message(key)).String(), key)
		assert.Equal(t, counted, unfenced.Swap(0), key)
	}
}

func TestLogNamesTheMissingRuleForARetryThatFollowsItsAcknowledgement(t *testing.T) {
	t.Parallel()
	core, logs := observer.New(zap.WarnLevel)
	gate := &fencetest.Gate{Refuse: func(_ leaseclient.Ref, commits []leaseclient.Commit) error {
		if settle.IsAck(commits[0].Effect) {
			return nil
		}
		return &leaseclient.Error{Code: leaseclient.CodeLost, Op: "begin"}
	}}
	d := consuming(t, gate, byRoutingKey, "by_rules", func(o *Options) { o.Logger = zap.New(core) })
	d.delivers("jobs", jobOfX, nil)
	d.sends(ackFrame(1))
	assert.Equal(t, "worker basic.nack 1 1", d.sends(messageFrames("x", jobOfX, nil, "")).String())
	assert.Equal(t, 1, logs.FilterMessageSnippet("add `retry_and_reply: with_job`").Len(), "the log has %v", logs.All())
}

func TestRetryMessageOfAStaleAttemptIsDiscardedEvenIfTheWorkerRequeuesTheJob(t *testing.T) {
	t.Parallel()
	r := newRetrying(t, "with_job")
	d := gets(t, r.jobs, "job")
	r.pool.occupy("x", true)
	// The connection has not been told of the loss yet.
	r.pool.lose(&Server{}, r.pool.leases.Refs[0])
	must(t, d.Reject(true))
	r.settled()
	r.sends(retryMessageOf(d), true)
	r.arrived()
}

func TestMessageOfAStaleAttemptIsNackedOnAChannelWithConfirms(t *testing.T) {
	t.Parallel()
	d := consuming(t, refusing(map[string]leaseclient.Code{"x": leaseclient.CodeLost}), byRoutingKey, "by_rules", nil)
	d.delivers("jobs", jobOfX, nil)
	d.delivers("jobs", `{"target": "y"}`, nil)
	assert.Equal(t, "worker basic.nack 1 1", d.sends(message("x")).String())
}
