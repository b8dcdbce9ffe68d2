package runs

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// passes sends a task, which the broker confirms, and reports false if it is a duplicate.
func (s *scene) passes(headers ...string) bool {
	sent := s.SentTask(task("[]", headers...), nil)
	if sent != nil {
		s.NoteTaken(sent)
	}
	return sent == nil || !sent.Duplicate
}

func TestTaskOfAnotherRunIsADuplicate(t *testing.T) {
	s := newScene(t)
	first := s.start("1", task("[]", "id=p"))
	assert.True(t, s.passes("id=link", "parent_id=p"))
	assert.True(t, s.passes("id=link", "parent_id=p"), "one run uses an id twice")
	assert.True(t, s.passes("id=p", "retries=1"))
	s.SentTask(task("[]", "id=unconfirmed", "parent_id=p"), nil)
	s.End(first, Void)

	s.clock, s.redelivered = s.clock.Add(time.Hour), true
	second := s.start("2", task("[]", "id=p"))
	assert.False(t, s.passes("id=link", "parent_id=p"), "the same child")
	assert.False(t, s.passes("id=p", "retries=1"), "the same retry")
	assert.True(t, s.passes("id=unconfirmed", "parent_id=p"), "a child that may not have arrived")
	assert.True(t, s.passes("id=link", "parent_id=p", "retries=1"), "the child's own retry")
	s.End(second, Counted)
	assert.True(t, s.passes("id=link", "parent_id=p"), "the child replaces itself")

	s.start("3", task("[]", "id=p", "retries=1"))
	assert.True(t, s.passes("id=p", "retries=2"), "the next retry")
	assert.True(t, s.passes("id=link", "parent_id=p"), "the child of the next attempt")
}

func TestRunsSideBySideSendATaskOnce(t *testing.T) {
	s := newScene(t)
	first := s.start("1", task("[]", "id=p"))
	s.needsRerun["1"], s.redelivered = true, true
	s.start("2", task("[]", "id=p"))

	assert.True(t, s.passes("id=link", "parent_id=p"))
	s.End(first, Void)

	assert.False(t, s.passes("id=link", "parent_id=p"))
}

func TestNewJobWithAnOldIDSendsItsTasks(t *testing.T) {
	for ending, redelivered := range map[Ending]bool{Void: false, Counted: true} {
		s := newScene(t)
		first := s.start("1", task("[]", "id=p"))
		s.passes("id=link", "parent_id=p")
		s.End(first, ending)

		s.redelivered = redelivered
		s.start("2", task("[]", "id=p"))

		assert.True(t, s.passes("id=link", "parent_id=p"), "after the ending %d", ending)
	}
}

func TestHistoriesAreBounded(t *testing.T) {
	s := newScene(t)
	busy := s.start("L", task("[]", "id=p"))

	for n := range maxEnded + 10 {
		s.passes(fmt.Sprint("id=child", n), "parent_id=p")
		s.End(s.start(fmt.Sprint(n), task("[]", fmt.Sprint("id=", n))), Void)
	}

	assert.Len(t, busy.history.sent, maxSent)
	assert.Len(t, s.histories, maxEnded+1)
}
