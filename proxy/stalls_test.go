package proxy

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/why"
	"github.com/starintel/fencerider/rabbit"
	"github.com/starintel/fencerider/rabbit/dispatch"
)

func TestBacklogThatDrainsAtAnotherSidecarIsNotStalled(t *testing.T) {
	var w stallWatch
	start := time.Unix(1000, 0)
	found := []rabbit.Stall{{Stall: dispatch.Stall{Queue: "jobs", Key: leaseclient.Identity{TargetID: "order-7"}, Since: start}}}
	check := func(after time.Duration, lease *why.Lease, err error) (age time.Duration, draining bool) {
		w.update(found, start.Add(after), func(leaseclient.Identity) (*why.Lease, error) { return lease, err })
		require.Len(t, w.current(), 1)
		return time.Duration(w.current()[0].AgeMS) * time.Millisecond, w.current()[0].Draining
	}
	w.update(found, start, nil)
	assert.Empty(t, w.current(), "a stall that only one check has found")

	for _, step := range []struct {
		name     string
		after    time.Duration
		lease    *why.Lease
		err      error
		age      time.Duration
		draining bool
	}{
		{"nobody holds the key", time.Minute, nil, nil, time.Minute, false},
		{"a short job holds it", time.Hour, &why.Lease{Token: 7, HeldMS: 200}, nil, 200 * time.Millisecond, true},
		{"between two jobs", time.Hour + time.Second, nil, nil, 0, true},
		{"a job hangs", 2 * time.Hour, &why.Lease{Token: 9, HeldMS: 60_000}, nil, time.Minute, false},
		{"the store is down", 2*time.Hour + time.Minute, nil, assert.AnError, 2 * time.Minute, false},
	} {
		age, draining := check(step.after, step.lease, step.err)

		assert.Equal(t, step.age, age, step.name)
		assert.Equal(t, step.draining, draining, step.name)
	}

	w.update(nil, start, nil)
	assert.Empty(t, w.current())
}
