package proxy

import (
	"bufio"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"go.uber.org/zap"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/control"
)

// readBehindBurst publishes a burst and then a last event, beside a sidecar's heartbeats. A reader takes ten lines a second, until
// it has the last event or its stream ends. Call it in a bubble.
func readBehindBurst(t *testing.T, burst int, last control.Event) (received bool, after time.Duration) {
	t.Helper()
	snapshot := func(func(leaseclient.Identity) bool) control.Event { return newEvent(control.EventSnapshot) }
	s := &Sidecar{hub: newHub(zap.NewNop(), hubLeases, snapshot, nil, nil, func() {})}
	go s.heartbeat(t.Context())
	worker, sidecar := net.Pipe()
	defer worker.Close()
	q, _ := s.hub.join(nil)
	defer s.hub.close()
	go func() {
		defer sidecar.Close()
		s.hub.stream(sidecar, q)
	}()

	for range burst {
		s.hub.publish(newEvent(control.EventReleased))
	}
	last.Detail = "the last one"
	s.hub.publish(last)

	start := time.Now()
	// The reader takes ten lines a second, in virtual time.
	for lines := bufio.NewScanner(worker); !received && lines.Scan(); time.Sleep(100 * time.Millisecond) {
		received = strings.Contains(lines.Text(), last.Detail)
	}
	return received, time.Since(start)
}

func TestSlowReaderGetsLossOrEOFInTime(t *testing.T) {
	const stated = 15*time.Second + time.Second/2 // with the time for the lines in the socket
	for name, c := range map[string]struct {
		burst int
		loss  control.Event
		heard bool
	}{
		"a lost lease behind few lines": {90, control.Event{Event: control.EventLost}, true},
		"a lost lease":                  {hubLeases, control.Event{Event: control.EventLost}, false},
		"a stale attempt":               {hubLeases, control.Event{Event: control.EventReleased, JobLost: true}, false},
		"a restart":                     {hubLeases, control.Event{Event: control.EventRestart}, false},
		"a loss beyond the backlog":     {2 * eventsPerLease * hubLeases, control.Event{Event: control.EventLost}, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			heard, after := readBehindBurst(t, c.burst, c.loss)

			assert.Equal(t, c.heard, heard, name)
			assert.LessOrEqual(t, after, stated, name)
		})
	}
}

func TestSlowReaderKeepsItsStreamWhileNoLossWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		heard, _ := readBehindBurst(t, hubLeases, control.Event{Event: control.EventAcquired})

		assert.True(t, heard)
	})
}

func TestLossThatWasSentIsNeverOverdue(t *testing.T) {
	q := newEventQueue(nil)
	q.push(newQueuedLine(newEvent(control.EventLost)), eventBacklog)
	q.push(newQueuedLine(newEvent(control.EventReleased)), eventBacklog)

	q.next()

	for range maxLossDelayHeartbeats {
		assert.False(t, q.countHeartbeat())
	}
}
