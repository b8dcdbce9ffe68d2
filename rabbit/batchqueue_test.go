package rabbit

import (
	"slices"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestBatchesThatWaitAreJoinedWithinBounds(t *testing.T) {
	t.Parallel()
	joined := func(commands, size int) int {
		batch := slices.Repeat([]command{{frame: make([]byte, size)}}, commands)
		waiting := make(chan []command, 10)
		for range cap(waiting) {
			waiting <- batch
		}
		return len(appendQueued(slices.Clone(batch), waiting)) / commands
	}
	assert.Equal(t, 11, joined(1, 1), "small batches")
	assert.Equal(t, 3, joined(batchCommands/2, 1), "batches of many commands")
	assert.Equal(t, 4, joined(2, batchBytes/8), "batches of many bytes")
}

func TestReaderWaitsOnceItsBatchesReachALimit(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ commands, size, batches int }{
		"single small commands":    {1, 1, 384},
		"single commands of 1 KiB": {1, 1 << 10, 256},
		"full batches":             {batchCommands, 1, 3},
		"large messages":           {1, batchBytes, 3},
	} {
		synctest.Test(t, func(t *testing.T) {
			q, batch := newBatchQueue(), slices.Repeat([]command{{frame: make([]byte, c.size)}}, c.commands)
			for range c.batches {
				require.False(t, q.isFull(), name)
				q.put(slices.Clone(batch))
			}

			waits := blocks(func() { q.put(batch) })

			assert.True(t, waits(), "%s: before the loop takes a batch", name)

			q.take(<-q.waiting)

			assert.False(t, waits(), "%s: afterwards", name)
		})
	}
}
