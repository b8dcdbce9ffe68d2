package proxy

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/why"
)

func TestLeaseThatWasNotReleasedIsNotDrawnAsHealthy(t *testing.T) {
	lock := why.Lock{
		Holder: &why.Holder{},
		Last:   []why.EndedLease{{State: leaseclient.StateReleased}, {State: leaseclient.StateRevoked}, {State: leaseclient.StateExpired}},
	}

	var drawn []string
	for _, b := range timelineOf(lock).Lanes[0].Bars {
		drawn = append(drawn, b.Failure)
	}

	assert.Equal(t, []string{"", "", "expired", "revoked"}, drawn)
}
