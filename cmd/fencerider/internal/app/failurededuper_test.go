package app

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/starintel/fencerider/proxy"
)

func TestBackgroundFailureIsLoggedOnceWhileItLasts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		core, lines := observer.New(zap.InfoLevel)
		events := fenceEvents(zap.New(core), proxy.NewMetrics("test"))
		for range 2 {
			for range 60 {
				events.Failed("sweep", errors.New("no namespace"))
				time.Sleep(time.Minute) // virtual time
			}
			events.Failed("sweep", errors.New("no answer"))
			if got := lines.TakeAll(); len(got) != 2 {
				t.Errorf("two failures have the lines %v", got)
			}
			time.Sleep(dedupeWindow) // virtual time
		}
	})
}
