package runs

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/fence/policy"
)

func TestOnlyTheSameJobIsARedundantCopy(t *testing.T) {
	const never, afterRefusal, always = "never", "after a refused write", "always"
	order, result := []byte(`{"url":"a"}`), []byte(`{"url":"a","price":5}`)
	lease := header(jobs.HeaderJobLease, "L")
	for what, c := range map[string]struct {
		m    Message
		want string
	}{
		"the body in its own queue":       {Message{RoutingKey: "jobs"}, always},
		"its id in its own queue":         {Message{RoutingKey: "jobs", MessageID: "m"}, always},
		"its id and a further field":      {Message{RoutingKey: "jobs", MessageID: "m", Body: []byte(`{"url":"a","page":2}`)}, always},
		"its result in another queue":     {Message{RoutingKey: "bills", MessageID: "m", Body: result}, always},
		"its result with another type":    {Message{RoutingKey: "bills", MessageID: "m", Type: "bill", Body: result}, always},
		"its body, encoded again":         {Message{RoutingKey: "bills", MessageID: "m", Body: []byte(`{"url": "a"}`)}, afterRefusal},
		"its id in another queue":         {Message{RoutingKey: "delay", MessageID: "m"}, afterRefusal},
		"its lease in another queue":      {Message{RoutingKey: "delay", Header: lease}, afterRefusal},
		"the body alone in another queue": {Message{RoutingKey: "bills"}, afterRefusal},
		"its lease and another id":        {Message{RoutingKey: "jobs", MessageID: "n", Header: lease}, afterRefusal},
		"another message id":              {Message{RoutingKey: "jobs", MessageID: "n"}, never},
		"another correlation id":          {Message{RoutingKey: "jobs", CorrelationID: "c"}, never},
		"its id and another type":         {Message{RoutingKey: "jobs", MessageID: "m", Type: "bill"}, never},
		"another task":                    {Message{RoutingKey: "jobs", Header: header("task", "bill")}, never},
		"another class":                   {Message{RoutingKey: "jobs", Header: header("type", "Bill")}, never},
	} {
		s := newFixture(t)
		s.start("L", Message{Exchange: "work", MessageID: "m", Type: "ship", Body: order})
		s.needsRerun["L"] = true
		if c.m.Body == nil {
			c.m.Body = order
		}
		of := s.Find(c.m, s.policy, nil)
		require.NotNil(t, of, what)

		assert.Equal(t, c.want == always, s.IsRedundant(of), "%s: %s", what, c.want)
		s.refused["L"] = true
		assert.Equal(t, c.want != never, s.IsRedundant(of), "%s: %s", what, c.want)
	}
}

func TestTaskWithAnotherIDIsNoCopy(t *testing.T) {
	s := newFixture(t)
	s.start("L", task("[]", "id=first"))
	s.needsRerun["L"], s.refused["L"] = true, true

	assert.False(t, s.IsRedundant(s.Find(task("[]", "id=second"), s.policy, nil)))
}

func TestKindInTheBodyTellsANextStepFromARetry(t *testing.T) {
	s := newFixture(t)
	var err error
	s.policy, err = policy.Parse([]byte(`version: 2
defaults: {tenant_id: t, program_id: p, actor_name: a, target_namespace: n}
rabbit:
  acks:
    - {queue: jobs, when: {body.step: ship}, identity: {target_id: "{body.url}"}, acquire: on_delivery}
    - {queue: jobs, when: {body.step: bill}, identity: {target_id: "{body.url}"}, acquire: on_delivery}
`), policy.ParseOptions{})
	require.NoError(t, err)
	superfluous := func(text string) bool {
		return s.IsRedundant(s.Find(Message{CorrelationID: "c", Body: []byte(text)}, s.policy, nil))
	}
	s.start("L", Message{CorrelationID: "c", Body: []byte(`{"step":"ship","url":"a"}`)})
	s.refused["L"] = true

	assert.True(t, superfluous(`{"step":"ship","url":"a","tries":1}`), "a retry")
	assert.False(t, superfluous(`{"step":"bill","url":"a"}`), "the next step")
}

func TestEventOfALaterJobIsNoCopyOfAStaleAttempt(t *testing.T) {
	charge := Message{CorrelationID: "saga", Body: []byte(`{"url":"a"}`)}
	ship := Message{CorrelationID: "saga", Body: []byte(`{"url":"a","address":"Main Street"}`)}
	event := Message{CorrelationID: "saga", Body: []byte(`{"url":"a","parcel":1}`)}
	namedEvent := Message{Header: header(jobs.HeaderJobLease, "lost"), Body: event.Body}
	stops := func(s *fixture, lost *Attempt) { lost.Stopped = func() bool { return true } }
	runsLaterJob := func(s *fixture, _ *Attempt) { s.start("later", ship) }

	for name, c := range map[string]struct {
		given   func(s *fixture, lost *Attempt)
		message Message
		dropped bool
	}{
		"the stale attempt may go on":    {func(*fixture, *Attempt) {}, event, true},
		"the stale attempt has stopped":  {stops, event, false},
		"a later job runs":               {runsLaterJob, event, false},
		"a later job has just ended":     {func(s *fixture, _ *Attempt) { s.End(s.start("later", ship), Forwarded) }, event, false},
		"a later job is lost, too":       {func(s *fixture, _ *Attempt) { s.start("later", ship); s.needsRerun["later"] = true }, event, true},
		"a job of another target runs":   {func(s *fixture, _ *Attempt) { s.start("other", body(`{"url":"b"}`)) }, event, true},
		"a later job has another id":     {func(s *fixture, _ *Attempt) { s.start("later", body(string(ship.Body))) }, event, true},
		"the event names the lost lease": {runsLaterJob, namedEvent, true},
	} {
		s := newFixture(t)
		lost := s.start("lost", charge)
		s.End(lost, Abandoned)
		s.clock = s.clock.Add(2 * EndedRetention)
		c.given(s, lost)

		of := s.Find(c.message, s.policy, nil)

		assert.Equal(t, c.dropped, s.Disposition(of) == Discarded && s.IsRedundant(of), name)
	}
}
