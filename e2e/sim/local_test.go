package sim

import (
	"slices"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient/valkeystore"
)

// localLeaseRun is one local lease in a world of its own. It has no successor, whose entry in the registry would end it, too.
type localLeaseRun struct {
	*tokenWorld
	lease         *grant
	holder, other *valkeystore.Store
}

// localEvents can happen between the grant of a local lease and its release.
var localEvents = map[string]func(*localLeaseRun){
	"the holder commits":  func(l *localLeaseRun) { l.commit(l.holder, l.lease) },
	"another commits":     func(l *localLeaseRun) { l.commit(l.other, l.lease) },
	"the holder renews":   func(l *localLeaseRun) { l.renew(l.holder, l.lease) },
	"another renews":      func(l *localLeaseRun) { l.renew(l.other, l.lease) },
	"the store goes back": func(l *localLeaseRun) { l.restartInto(0) },
}

func TestReleasedLocalLeaseCommitsInNoEarlierState(t *testing.T) {
	for firstName, first := range localEvents {
		for secondName, second := range localEvents {
			t.Run(firstName+", then "+secondName, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) { useAndRelease(t, first, second).tryEachState() })
			})
		}
	}
}

// useAndRelease grants a local lease, and keeps each state of the store until the holder's release.
func useAndRelease(t *testing.T, events ...func(*localLeaseRun)) *localLeaseRun {
	w := newTokenWorld(t, 0)
	w.ofAPI = true
	l := &localLeaseRun{tokenWorld: w, holder: w.stores[0], other: w.stores[1]}
	l.lease = w.acquireAt(l.holder, w.locks[0], false, true)
	require.NotNil(t, l.lease)

	w.states = append(w.states, w.valkey.Backup())
	for _, event := range events {
		event(l)
		w.states = append(w.states, w.valkey.Backup())
	}

	w.release(l.lease, true)
	require.True(t, l.lease.released, w.history)
	return l
}

// tryEachState has each process commit, before and after its renewal. An accepted commit fails the test.
func (l *localLeaseRun) tryEachState() {
	for state := range slices.Backward(l.states) {
		l.restartInto(state)
		for _, s := range []*valkeystore.Store{l.other, l.holder} {
			l.commit(s, l.lease)
			if l.renew(s, l.lease) {
				l.commit(l.other, l.lease)
				l.commit(l.holder, l.lease)
			}
		}
	}
}
