package app

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"go.uber.org/zap"
)

func TestExitWaitsForASlowPartButNotForAStalledOne(t *testing.T) {
	for _, takes := range []time.Duration{time.Second, time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			p, began := &Parts{Log: zap.NewNop()}, time.Now()
			p.onClose(func() { time.Sleep(takes) }) // virtual time: the part is slow to close

			p.closeWithTimeout()

			assert.Equal(t, min(takes, exitTimeout), time.Since(began))
			time.Sleep(takes) // virtual time: the stalled part ends before the bubble does
		})
	}
}
