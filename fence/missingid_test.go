package fence_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
)

func TestLatestFiveSourcesOfMissingLeaseIDsAreKept(t *testing.T) {
	w := &fence.LeaseIDMonitor{Logger: zap.NewNop(), KindOf: func(id leaseclient.Identity) string { return id.TargetID }}
	stores := func(database, kind string) {
		w.RecordMissingID(fence.MissingIDSource{Adapter: fence.AdapterCouch, Place: database}, leaseclient.Identity{TargetID: kind}, false)
	}

	stores("forgotten", "ship")
	stores("orders", "ship")
	stores("orders", "bill")
	stores("users", "ship")
	w.RecordMissingID(fence.MissingIDSource{Adapter: fence.AdapterRabbit}, leaseclient.Identity{TargetID: "mail"}, true)
	stores("progress", "ship")
	stores("orders", "ship")

	var got []string
	for _, u := range w.LatestMissingID() {
		got = append(got, fmt.Sprint(u.String(), " ", u.Kind, " ", u.Count))
	}
	assert.Equal(t, []string{
		"database orders ship 2", "database progress ship 1", "the default exchange mail 1", "database users ship 1", "database orders bill 1",
	}, got)
	assert.EqualValues(t, 7, w.MissingIDCount())
	assert.EqualValues(t, 1, w.MissingIDCountOf(fence.AdapterRabbit))
}
