package session

import (
	"strconv"
	"testing"

	"github.com/starintel/fencerider/fence"
)

func TestCreditEndsWhereFurtherJobsWouldBeHeldInVain(t *testing.T) {
	for name, c := range map[string]struct {
		targets, cameBack int
		cause             error
		more              bool
	}{
		"busy targets":                 {10, 9, errBusy, true},
		"near the delivery limit":      {1, 10, errBusy, false},
		"a lost job bars its target":   {1, 0, fence.ErrElsewhere, true},
		"a lost job bars every target": {4, 0, fence.ErrElsewhere, false},
	} {
		ch, from := &Channel{}, &source{prefetch: 1}
		for n := range c.targets {
			d := &Delivery{from: from, line: line{lockKey: strconv.Itoa(n)}}
			ch.held.queue = append(ch.held.queue, &Arrival{Delivery: d, standing: busy, cause: c.cause, cameBack: c.cameBack})
		}
		if _, _, more := New(Rules{Returns: 5}).survey(ch); more != c.more {
			t.Errorf("%s: credit is %v", name, more)
		}
	}
}
