package proxy

import (
	"strconv"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestStatusKeepsTheLatestQueuesWithUnleasedJobs(t *testing.T) {
	r := NewRecent()

	for i := range 2 * maxRecent {
		r.Unleased(strconv.Itoa(i), "once")
		r.Unleased("busy", "again")
	}

	queues := r.unleasedJobs()
	require.Len(t, queues, maxRecent)
	assert.Equal(t, "busy", queues[0].Queue)
	assert.Equal(t, uint64(2*maxRecent), queues[0].Count)
	assert.Equal(t, strconv.Itoa(2*maxRecent-1), queues[1].Queue)
}
