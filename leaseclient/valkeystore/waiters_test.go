package valkeystore

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// heldBacklog returns a lock that a job holds, in a store that runs in virtual time.
func heldBacklog(t *testing.T, format int) *backlogFixture {
	t.Helper()
	s, err := Open(Options{URL: "valkey://valkey.invalid:1", Dial: leasetest.NewValkey(t).Link(t).Dial, Clock: &leasetest.Clock{}})
	require.NoError(t, err)
	t.Cleanup(s.Close)
	_, err = s.Init(t.Context(), InitOptions{Shards: 1, Format: format})
	require.NoError(t, err)
	l := &backlogFixture{fixture: &fixture{Store: s}, t: t, id: testIdentity("line"), start: time.Now().Add(-time.Hour)}
	r := acquireRequest(l.id, "holder")
	r.Brief, r.TTL, r.MaxLifetime = true, 5*time.Minute, time.Hour
	_, err = s.Acquire(t.Context(), r)
	require.NoError(t, err)
	return l
}

func (l *backlogFixture) waiters() leaseclient.Waiters {
	l.t.Helper()
	found, err := l.Waiters(l.t.Context(), l.id, "holder")
	require.NoError(l.t, err)
	return found
}

func TestCallerWaitsWhileItRepeatsItsRequest(t *testing.T) {
	for format := 1; format <= LatestFormat; format++ {
		t.Run(fmt.Sprint("format ", format), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := heldBacklog(t, format)
				require.False(t, l.waiters().Any, "before a request")

				require.False(t, l.granted(nil))
				assert.False(t, l.waiters().Any, "after one request")

				time.Sleep(5 * time.Second)
				require.False(t, l.granted(nil))
				time.Sleep(9 * time.Second)
				assert.True(t, l.waiters().Any, "within two pauses after the second request")

				time.Sleep(time.Second)
				assert.False(t, l.waiters().Any, "after two pauses")

				time.Sleep(time.Minute)
				require.False(t, l.granted(nil))
				assert.False(t, l.waiters().Any, "after a request that comes over a minute later")
			})
		})
	}
}

func TestJobWaitsWhileItIsReportedOrRetries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := heldBacklog(t, LatestFormat)

		l.report(leaseclient.TurnReport{Turn: *l.position("a", 1)})
		assert.True(t, l.waiters().Any, "a reported job")

		time.Sleep(leaseclient.TurnLifetime)
		assert.False(t, l.waiters().Any, "a job whose sidecar has fallen silent")

		require.False(t, l.granted(l.position("b", 2)))
		time.Sleep(time.Second)
		require.False(t, l.granted(l.position("b", 2)))
		assert.True(t, l.waiters().Any, "a job that asks without a place")
	})
}

func TestWaitersAreCompleteWhileOnlySidecarsOfThisVersionListen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := heldBacklog(t, LatestFormat)

		go func() { _ = l.WatchAs(t.Context(), "a", func(leaseclient.Notice) {}, func(string, string) {}) }()
		synctest.Wait()
		assert.True(t, l.waiters().Complete)

		watch(t, l.Store)
		assert.False(t, l.waiters().Complete)
	})
}
