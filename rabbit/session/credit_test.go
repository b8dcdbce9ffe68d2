package session

import (
	"strconv"
	"testing"

	"github.com/starintel/fencerider/fence"
)

func TestCreditEndsWhereFurtherJobsWouldBeHeldInVain(t *testing.T) {
	for name, c := range map[string]struct {
		targets, cameBack, bytes int
		cause                    error
		more                     bool
	}{
		"busy targets":                 {10, 9, 0, errBusy, true},
		"at both bounds":               {MaxWaiting, 0, MaxWaitingBytes, errBusy, true},
		"too many jobs":                {MaxWaiting + 1, 0, 0, errBusy, false},
		"too many bytes":               {1, 0, MaxWaitingBytes + 1, errBusy, false},
		"near the delivery limit":      {1, 10, 0, errBusy, false},
		"a lost job bars its target":   {1, 0, 0, fence.ErrElsewhere, true},
		"a lost job bars every target": {4, 0, 0, fence.ErrElsewhere, false},
	} {
		ch, from := &Channel{}, &source{prefetch: 1}
		for n := range c.targets {
			d := &Delivery{from: from, line: line{lockKey: strconv.Itoa(n)}}
			ch.held.queue = append(ch.held.queue, &Arrival{Delivery: d, standing: busy, cause: c.cause, cameBack: c.cameBack})
		}
		s := New(Rules{Returns: 5})
		s.heldBytes = c.bytes
		if _, _, more := s.survey(ch); more != c.more {
			t.Errorf("%s: credit is %v", name, more)
		}
	}
}
