package dispatch

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// memory has a shelf for one body. With noShelf set, every body must stay.
type memory struct {
	crowded, full, noShelf, broken bool
	body                           []byte
}

func (m *memory) ShouldSpillJobs() bool   { return m.crowded }
func (m *memory) JobShareExhausted() bool { return m.full }
func (m *memory) Load() ([]byte, bool)    { return m.body, !m.broken }
func (m *memory) Drop()                   { m.body = nil }

func (m *memory) Spill(body []byte) SpilledBody {
	if m.noShelf {
		return nil
	}
	m.body = body
	return m
}

// spilling returns an owner with a held job a1 of the given size.
func spilling(t *testing.T, m *memory, size int) *testLoop {
	o := consuming(t, "jobs", consumerPrefetch(1))
	o.rules.Memory = m
	o.deliverMessage(message{name: "a1", id: "id", size: size})
	o.expect("the job is held", "await a1")
	return o
}

func TestJobIsSpilledOnlyIfItIsLargeAndMemoryIsLow(t *testing.T) {
	for name, c := range map[string]struct {
		memory memory
		size   int
	}{
		"free memory": {memory{}, 16 << 10},
		"a small job": {memory{crowded: true}, 16<<10 - 1},
		"no shelf":    {memory{crowded: true, noShelf: true}, 16 << 10},
	} {
		assert.Equal(t, 2*c.size, spilling(t, &c.memory, c.size).JobBytes(), name)
	}
}

func TestSpilledJobReachesPolicyAndWorkerWhole(t *testing.T) {
	m := &memory{crowded: true}
	o := spilling(t, m, minSpillSize)
	body := m.body
	require.NotEmpty(t, body, "the body is on the shelf")
	withoutBody := o.frames(message{name: "a1", id: "id"})
	assert.Equal(t, 2*(len(withoutBody[0])+len(withoutBody[1])), o.JobBytes(), "only method and header take memory")

	content, properties := o.jobs["a1"].arrival.Content()
	id, _ := properties.MessageID()
	assert.Equal(t, body, content.Body, "the body of the job's content")
	assert.Equal(t, "id", id, "the properties of the job's content")

	o.answer("a1", errBusy)
	o.pass(retryPause)
	assert.Equal(t, body, o.resolved.Body, "the policy reads the body at the next attempt")
	o.grant("a1")
	assert.Equal(t, body, o.body, "the worker's body")
	assert.Nil(t, m.body, "the body stays on the shelf")
	assert.Zero(t, o.JobBytes(), "memory is left")
}

func TestSpilledBodyIsDroppedWhenItsJobIsRequeued(t *testing.T) {
	m := &memory{crowded: true}
	o := spilling(t, m, minSpillSize)
	one := o.JobBytes()
	o.deliverMessage(message{name: "a2", id: "id", size: minSpillSize})
	assert.Equal(t, 2*one, o.JobBytes(), "the memory of two shelved jobs")
	o.HandleWorkerClose(1)
	assert.Nil(t, m.body, "the body stays on the shelf")
	assert.Zero(t, o.JobBytes(), "memory is left")
}

func TestWorkerGetsNoJobWhoseBodyCannotBeLoaded(t *testing.T) {
	m := &memory{crowded: true, broken: true}
	o := spilling(t, m, minSpillSize)
	_, properties := o.jobs["a1"].arrival.Content()
	assert.Nil(t, properties, "the content can be read")
	o.answer("a1", errBusy)
	o.pass(retryPause)
	o.grant("a1")
	o.expect("the worker gets nothing", "await a1")
	o.End()
	o.expectCalls("a1", "HandOut", "Requeuing", "Abandon")
}
