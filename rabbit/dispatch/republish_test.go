package dispatch

import (
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/rabbit/wire"
)

// republished is a copy that has been requeued until it is near the delivery limit again.
func republished(name string, copies int) message {
	m := withRequeues(name, RepublishAt)
	m.exchange = new(wire.RepublishExchangePrefix + "jobs")
	m.headers = slices.Concat(m.headers, text(wire.HeaderFirstExchange, "exchange"), text(wire.HeaderCopies, strconv.Itoa(copies)))
	return m
}

// holding returns a loop that holds messages. The worker has room for all of them.
func holding(t *testing.T, all ...message) *testLoop {
	o := consuming(t, "jobs", consumerPrefetch(1000))
	for _, m := range all {
		o.deliverMessage(m)
	}
	o.forget()
	return o
}

// copied returns the names of the jobs that would be republished first.
func (o *testLoop) copied(due Due) (names []string) {
	for _, r := range Of(o.ch).Republications(due) {
		for _, c := range r.Next() {
			names = append(names, c.RoutingKey)
		}
	}
	return names
}

func TestWhichJobsAreRepublished(t *testing.T) {
	near := func(name string) message { return withRequeues(name, RepublishAt) }
	for name, c := range map[string]struct {
		held []message
		want []string
	}{
		"below the threshold":          {[]message{withRequeues("a1", RepublishAt-1)}, nil},
		"all jobs of the key":          {[]message{{name: "a1"}, {name: "b1"}, near("a2"), {name: "a3"}}, []string{"a1", "a2", "a3"}},
		"a count that a producer set":  {[]message{{name: "a1", headers: deliveryCount(RepublishAt)}}, nil},
		"a message without a key":      {[]message{near("?1")}, nil},
		"the last copy":                {[]message{republished("a1", maxCopies-1)}, []string{"a1"}},
		"a job that was copied enough": {[]message{republished("a1", maxCopies)}, nil},
	} {
		assert.Equal(t, c.want, holding(t, c.held...).copied(AllJobs), name)
	}
}

func TestJobThatFailsIsNotRepublished(t *testing.T) {
	o := holding(t, withRequeues("a1", RepublishAt-1))
	o.grant("a1")
	o.sendAnswer(requeue(1))

	o.deliverMessage(withRequeues("a1", RepublishAt))
	o.deliverMessage(withRequeues("a2", RepublishAt))

	assert.Equal(t, []string{"a2"}, o.copied(AllJobs))
}

func TestOnlyConfirmedCopiesReplaceTheirJobs(t *testing.T) {
	o := holding(t, withRequeues("a1", RepublishAt), message{name: "a2"}, message{name: "a3"})
	r := Of(o.ch).Republications(AllJobs)[0]
	require.Len(t, r.Next(), 3)

	r.Confirmed([]bool{false, true, false})
	o.expectCalls("a2")
	o.write("broker", r.Finish())

	o.expect("one original", "broker: ack 2")
	o.expectCalls("a2", "Requeuing", "Abandon")
	assert.Equal(t, 2, r.Left)
	assert.Empty(t, o.copied(AllJobs), "an unconfirmed copy may have arrived")
	o.request(cancel("c"))
	assert.Len(t, Of(o.ch).held.deferred, 2)
}

func TestJobStaysHeldWhileItsCopyIsInFlight(t *testing.T) {
	o := holding(t, withRequeues("a1", RepublishAt), withRequeues("b1", RepublishAt))
	o.busy("a1")
	o.forget()
	o.Pause(true)
	require.Len(t, o.copied(AllJobs), 2)

	o.grant("a1")
	o.jobs["b1"].cancelled = true
	o.answer("b1", jobs.ErrCancelled)
	o.pass(maxWait)

	o.expect("nothing is handed out, rejected or requeued")
}

func TestCopyIsARedeliveryOfItsOriginal(t *testing.T) {
	o := consuming(t, "jobs", consumerPrefetch(2))
	o.rule.MaxRequeues = 3
	o.deliverMessage(withRequeues("a1", RepublishAt))
	original := o.jobs["a1"].arrival
	properties, err := wire.ParseProperties(Of(o.ch).Republications(AllJobs)[0].Next()[0].Properties)
	require.NoError(t, err)
	m := message{name: "a1", exchange: new(wire.RepublishExchangePrefix + "jobs")}
	properties.Headers(func(f wire.Field) { m.headers = append(m.headers, f.Raw...) })

	o.deliverMessage(m)

	again := o.jobs["a1"].arrival
	assert.True(t, again.redelivered)
	assert.Zero(t, again.deliveryCount)
	assert.Equal(t, 1, again.copies.earlier)
	assert.Equal(t, original.digest, again.digest)
	assert.Equal(t, original.Fingerprint(), again.Fingerprint())
}

func TestCopyThatComesBackWaitsForItsPosition(t *testing.T) {
	o := holding(t, republished("a1", 1))
	o.pass(time.Second)
	start := o.now
	o.deliver("b1")
	require.True(t, Of(o.ch).CopiesHavePositions(start), "an earlier copy and a new job")

	o.deliverMessage(republished("c1", 1))
	require.False(t, Of(o.ch).CopiesHavePositions(start))

	o.move("c1", start.Add(-time.Minute))
	require.True(t, Of(o.ch).CopiesHavePositions(start))
}

func TestCopiesAreLoadedOneWindowAtATime(t *testing.T) {
	small, large := withRequeues("a1", RepublishAt), withRequeues("a1", RepublishAt)
	large.size = windowBytes / 2
	for perWindow, m := range map[int]message{windowJobs: small, 2: large} {
		r := Of(holding(t, slices.Repeat([]message{m}, perWindow+1)...).ch).Republications(AllJobs)[0]

		require.Len(t, r.Next(), perWindow)
		r.Confirmed(slices.Repeat([]bool{true}, perWindow))

		assert.Len(t, r.Next(), 1)
		assert.False(t, r.HasNext())
	}
}

func TestLongWaitEndsInARequeueOrACopy(t *testing.T) {
	for _, count := range []int{RepublishAt - 1, RepublishAt} {
		o := holding(t, withRequeues("a1", count))
		o.rules.MaxConflictRequeues = 5
		o.pass(maxWait - 1)
		require.False(t, o.TakeOverdue())
		require.Empty(t, o.copied(o.Overdue))

		o.pass(1)
		o.pass(creditPause)

		assert.Equal(t, count < RepublishAt, slices.Contains(o.lines, "broker: requeue 1"), "requeued at a count of %d", count)
		assert.Equal(t, count == RepublishAt, o.TakeOverdue() && len(o.copied(o.Overdue)) == 1, "republished at a count of %d", count)
	}
}
