package valkeystore

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

func TestReleaseIsUncontestedOnlyIfNobodyButReportedJobsCanWait(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		given func(a *subscribers)
		want  bool
	}{
		"nobody waits":                {func(*subscribers) {}, true},
		"a reported job waits":        {func(a *subscribers) { a.addWaiter("a", 1); a.granted(a.position("a", 1)) }, true},
		"a caller was refused":        {func(a *subscribers) { a.granted(nil) }, false},
		"a job waits without a place": {func(a *subscribers) { a.granted(a.position("a", 1)) }, false},
		"a program watches":           {func(a *subscribers) { watch(a.t, a.Store) }, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			a := newSubscribers(t)
			a.join("a")
			c.given(a)
			request := releaseRequest(a.held)
			request.Brief = &leaseclient.BriefRelease{AcquiredBy: a.held.RequestID}

			released, err := a.Release(t.Context(), request)

			require.NoError(t, err)
			assert.Equal(t, c.want, released.Uncontested)
		})
	}
}

func TestJobThatWillReportKeepsToTheOrder(t *testing.T) {
	t.Parallel()
	a := newSubscribers(t)
	a.releasePerJob(t, a.held, nil)
	a.addWaiter("a", 2)
	asks := func(minute int) bool {
		turn := a.position("b", minute)
		turn.WillReport = true
		return a.granted(turn)
	}

	assert.False(t, asks(3), "a later job")
	assert.True(t, asks(1), "an earlier job")
}
