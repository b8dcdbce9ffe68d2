package rabbit

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/leaseclient/leasetest/bubble"
)

func TestFinishedJobWakesConnectionsOnlyDuringAnAlarm(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		w, _ := unconfirmed()
		s, c := w.l.server, &conn{notices: make(chan func(*loop), 2)}
		w.clock, s.conns = time.Now(), map[*conn]struct{}{c: {}}

		s.JobFinished(fencetest.Ref("x", 1))
		assert.Empty(t, c.notices)

		w.l.onBlocked(true)
		s.JobFinished(fencetest.Ref("x", 2))
		assert.Len(t, c.notices, 1)
	})
}
