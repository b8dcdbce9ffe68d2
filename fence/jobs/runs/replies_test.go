package runs

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence/jobs"
)

// dropsReply sends a reply without an id to the queue answers, and reports whether it is discarded.
func (s *fixture) dropsReply(text string) bool {
	of := s.Find(Message{RoutingKey: "answers", Body: []byte(text)}, s.policy, nil)
	if s.Disposition(of) == Discarded && s.IsRedundant(of) {
		return true
	}
	s.RecordSent(of, false)
	return false
}

func TestReplyWithoutAnIDMayBeThatOfAnUnleasedJob(t *testing.T) {
	s := newFixture(t)
	s.start("L", Message{ReplyTo: "answers", Body: []byte(`{"url":"a"}`)})
	s.needsRerun["L"], s.refused["L"] = true, true
	s.StartUnleased(Message{ReplyTo: "elsewhere"})
	assert.True(t, s.dropsReply("done"), "only the stale attempt has the address")

	end := s.StartUnleased(Message{ReplyTo: "answers"})
	assert.False(t, s.dropsReply("done"), "during the other job")
	end(true)
	end(false)
	assert.False(t, s.dropsReply("done"), "just behind its acknowledgement")
	s.clock = s.clock.Add(EndedRetention)
	assert.True(t, s.dropsReply("done"), "long after it")

	s.StartUnleased(Message{ReplyTo: "answers"})(false)
	s.clock = s.clock.Add(jobs.UnobservedJobTimeout - 1)
	assert.False(t, s.dropsReply("done"), "a job whose end is not seen")
	s.clock = s.clock.Add(1)
	assert.True(t, s.dropsReply("done"))

	for n := range 2 * maxAddresses {
		s.StartUnleased(Message{ReplyTo: fmt.Sprint(n)})
	}
	assert.Len(t, s.unleased, maxAddresses+1)
	assert.False(t, s.dropsReply("done"), "more addresses than are kept")
}

func TestReplyWithoutAnIDAmongLeasedJobs(t *testing.T) {
	s := newFixture(t)
	s.start("A", Message{ReplyTo: "answers", Body: []byte(`{"url":"a"}`)})
	b := s.start("B", Message{ReplyTo: "answers", Body: []byte(`{"url":"b"}`)})
	s.needsRerun["A"] = true

	assert.False(t, s.dropsReply(`{"url":"b","done":1}`), "it names the valid run's target")
	s.End(b, Forwarded)
	assert.True(t, s.dropsReply("done"), "the acknowledged job has replied")

	s.End(s.start("C", Message{ReplyTo: "answers", Body: []byte(`{"url":"c"}`)}), Forwarded)
	assert.True(t, s.dropsReply(`{"url":"a","done":1}`), "it names the stale attempt's target")
	assert.False(t, s.dropsReply("done"), "an acknowledged job has not replied")
}
