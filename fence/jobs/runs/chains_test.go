package runs

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestFailureOfALaterLinkBelongsToTheAttemptWithARefusedWrite(t *testing.T) {
	s := newFixture(t)
	first := s.start("1", task(`[[], {}, {"chain": [{"options": {"task_id": "last"}}, {"options": {"task_id": "next"}}]}]`, "id=p"))
	result := func(id, status string) *Match {
		return s.FailedChain(Message{CorrelationID: id, Body: []byte(`{"status": "` + status + `"}`)}, nil)
	}
	assert.Nil(t, result("last", "FAILURE"), "a run that fails by itself")

	s.refused["1"] = true
	assert.Equal(t, &Match{Attempt: first, Reply: true}, result("last", "FAILURE"))
	assert.Nil(t, result("last", "SUCCESS"))
	assert.Nil(t, result("other", "FAILURE"))

	s.RecordDelivery(Message{CorrelationID: "next"})
	assert.Nil(t, result("last", "FAILURE"), "the chain has gone on after a run at another replica")
}
