package valkeystore

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

func TestPlacesListsPresentWaitersAndRequeuedJobs(t *testing.T) {
	t.Parallel()
	l := newBacklogFixture(t)
	l.addWaiter("present", 3)
	l.setExpiry("silent", 4, time.Now().Add(-time.Minute))
	l.report(leaseclient.TurnReport{Returned: []leaseclient.ReturnedJob{{Digest: "a1", Since: l.minute(2)}}})
	l.raw(t, "HSET", l.key(t, "turns", l.id), "r:overtaken", "1 0 b2 true 0", "r:corrupt", "1 x", "w:corrupt", "?", "patience", "1")

	places, err := l.Places(t.Context(), l.id)

	require.NoError(t, err)
	require.Equal(t, []int{1, 1, 1}, []int{len(places.Waiting), len(places.Returned), len(places.Overtaken)})
	assert.Equal(t, []string{"present", "a1", "b2"}, []string{places.Waiting[0].Waiter, places.Returned[0].Digest, places.Overtaken[0].Digest})
	assert.WithinDuration(t, l.minute(3), places.Waiting[0].Since, 10*time.Second)
	assert.WithinDuration(t, l.minute(2), places.Returned[0].Since, 10*time.Second)
}
