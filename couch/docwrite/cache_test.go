package docwrite

import (
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence"
)

// fakeClock is a clock that the test moves.
type fakeClock struct{ now time.Duration }

// Boot implements [leaseclient.Clock].
func (h *fakeClock) Boot() time.Duration { return h.now }

func TestCachedWinnerExpiresAndIsPerUser(t *testing.T) {
	clock := &fakeClock{now: time.Hour}
	c := NewCache()
	c.clock = clock
	bob, eve := http.Header{"Authorization": {"bob"}}, http.Header{"Authorization": {"eve"}}
	stored, own := Document{Exists: true, Stamp: &fence.Stamp{Token: 7}}, cacheKey{headerDigest(bob), "db", "doc", "fence"}
	for name, x := range map[string]struct {
		shown  Document
		after  time.Duration
		asked  cacheKey
		counts bool
	}{
		"in time":               {stored, winnerTTL, own, true},
		"too late":              {stored, winnerTTL + 1, own, false},
		"missing, in time":      {Document{}, missingTTL, own, true},
		"missing, too late":     {Document{}, missingTTL + 1, own, false},
		"another user":          {stored, 0, cacheKey{headerDigest(eve), "db", "doc", "fence"}, false},
		"another path of stamp": {stored, 0, cacheKey{headerDigest(bob), "db", "doc", "stamp"}, false},
	} {
		c.RecordRead("db", "doc", "fence", bob, x.shown)
		clock.now += x.after
		s, known := c.get(x.asked)
		assert.Equal(t, x.counts, known, "%s: %+v", name, s)
		if known {
			assert.Same(t, x.shown.Stamp, s.winner.Stamp, "%s: %+v", name, s)
		}
		if _, known := c.get(x.asked); known {
			t.Errorf("%s: it counts twice", name)
		}
	}
}
