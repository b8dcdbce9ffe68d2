package leases

import (
	"maps"
	"testing"
	"time"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// fakeConn is a connection of a test's.
type fakeConn string

// Ended implements [Conn].
func (l fakeConn) Ended() bool { return l == over }

const (
	x, y fakeConn = "x", "y"
	// over is a connection that has ended.
	over fakeConn = "over"
)

// livenessFixture is ties on a clock of the test's.
type livenessFixture struct {
	*liveness
	c leasetest.Clock
}

func newLivenessFixture() *livenessFixture {
	l := &livenessFixture{}
	l.liveness = newLiveness(&l.c, time.Minute)
	return l
}

// pass lets time go by, with every check that belongs to it.
func (l *livenessFixture) pass(d time.Duration) {
	for ; d > 0; d -= livenessCheckInterval {
		l.c.Suspend(livenessCheckInterval)
		l.check()
	}
}

// yes is what the table says of a lease that is held.
func yes() bool { return true }

func TestLiveness(t *testing.T) {
	const beat = 10 * time.Second
	gone := map[string]leaseclient.LossReason{"a": leaseclient.LossWorkerGone}
	silent := map[string]leaseclient.LossReason{"a": leaseclient.LossWorkerSilent}
	for name, tc := range map[string]struct {
		run  func(l *livenessFixture)
		want map[string]leaseclient.LossReason
	}{
		"a heartbeat that is missed": {func(l *livenessFixture) {
			_ = l.register("a", beat, false, nil)
			l.start("a", false)
			l.pass(9 * time.Second)
			l.recordHeartbeat("a")
			l.pass(11 * time.Second)
		}, silent},
		"heartbeats in time": {func(l *livenessFixture) {
			_ = l.register("a", beat, false, nil)
			l.start("a", false)
			for range 10 {
				l.recordHeartbeat("a")
				l.pass(9 * time.Second)
			}
		}, nil},
		"a connection counts as a heartbeat": {func(l *livenessFixture) {
			_ = l.register("a", beat, false, nil)
			l.start("a", false)
			l.pass(9 * time.Second)
			l.bind("a", x, yes)
			l.pass(9 * time.Second)
		}, nil},
		"the first heartbeat may take longer": {func(l *livenessFixture) {
			_ = l.register("a", beat, false, nil)
			l.start("a", true)
			l.pass(59 * time.Second)
		}, nil},
		"but not for ever": {func(l *livenessFixture) {
			_ = l.register("a", beat, false, nil)
			l.start("a", true)
			l.pass(61 * time.Second)
		}, silent},
		"nor shorter than any other": {func(l *livenessFixture) {
			_ = l.register("a", time.Hour, false, nil)
			l.start("a", true)
			l.pass(59 * time.Minute)
		}, nil},
		"heard of just before it is given up": {func(l *livenessFixture) {
			_ = l.register("a", beat, false, nil)
			l.start("a", false)
			l.pass(beat)
			l.recordHeartbeat("a")
		}, nil},
		"connected anew just before it is given up": {func(l *livenessFixture) {
			l.bind("a", x, yes)
			l.connClosed(x)
			l.bind("a", y, yes)
		}, nil},
		"nobody is told yet": {func(l *livenessFixture) {
			_ = l.register("a", beat, false, nil)
			l.pass(time.Hour)
		}, nil},
		"another's heartbeat": {func(l *livenessFixture) {
			_ = l.register("a", beat, false, nil)
			l.start("a", false)
			l.pass(9 * time.Second)
			l.recordHeartbeat("b")
			l.pass(2 * time.Second)
		}, silent},
		"this process stood still": {func(l *livenessFixture) {
			_ = l.register("a", beat, false, nil)
			l.start("a", false)
			l.pass(time.Second)
			l.c.Suspend(time.Hour)
			l.check()
			l.pass(8 * time.Second)
		}, nil},
		"a lease without a tie": {func(l *livenessFixture) {
			_ = l.register("a", 0, false, nil)
			l.start("a", false)
			l.recordHeartbeat("a")
			l.connClosed(x)
			l.pass(time.Hour)
		}, nil},
		"its connection ends": {func(l *livenessFixture) {
			l.bind("a", x, yes)
			l.pass(time.Hour)
			l.connClosed(x)
		}, gone},
		"one of two connections ends": {func(l *livenessFixture) {
			l.bind("a", x, yes)
			l.bind("a", y, yes)
			l.bind("a", x, yes)
			l.connClosed(x)
			l.pass(time.Hour)
		}, nil},
		"both connections end": {func(l *livenessFixture) {
			l.bind("a", x, yes)
			l.bind("a", y, yes)
			l.connClosed(x)
			l.connClosed(y)
			l.connClosed(y)
		}, gone},
		"its connection ends before it is told": {func(l *livenessFixture) {
			_ = l.register("a", 0, true, x)
			l.connClosed(x)
			l.start("a", false)
		}, gone},
		"its connection had ended before the answer of the store": {func(l *livenessFixture) {
			_ = l.register("a", 0, true, over)
			l.start("a", false)
		}, gone},
		"bound again after a restart": {func(l *livenessFixture) {
			_ = l.register("a", 0, true, nil)
			l.start("a", true)
			l.pass(50 * time.Second)
			l.bind("a", x, yes)
			l.pass(time.Hour)
		}, nil},
		"not bound again after a restart": {func(l *livenessFixture) {
			_ = l.register("a", 0, true, nil)
			l.start("a", true)
			l.pass(61 * time.Second)
		}, gone},
		"bound and silent": {func(l *livenessFixture) {
			_ = l.register("a", beat, true, x)
			l.start("a", false)
			l.pass(11 * time.Second)
		}, silent},
		"a lease that is over": {func(l *livenessFixture) {
			if l.bind("a", x, func() bool { return false }) {
				panic("bound")
			}
			_ = l.register("b", beat, true, x)
			l.start("b", false)
			l.forget("b")
			l.connClosed(x)
			l.pass(time.Hour)
		}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			l := newLivenessFixture()
			tc.run(l)
			if got := l.takeToRelease(); !maps.Equal(got, tc.want) {
				t.Errorf("given up %v, want %v", got, tc.want)
			}
			if len(tc.want) > 0 && len(l.bindings) > 0 {
				t.Errorf("still there: %v", l.bindings)
			}
		})
	}
}

func TestLivenessRefusesAnotherHeartbeat(t *testing.T) {
	l := newLivenessFixture()
	for _, tc := range []struct {
		beat time.Duration
		want leaseclient.Code
	}{{time.Second, ""}, {time.Second, ""}, {2 * time.Second, leaseclient.CodeIdempotencyConflict}, {0, leaseclient.CodeIdempotencyConflict}} {
		if got := leaseclient.CodeOf(l.register("a", tc.beat, false, nil)); got != tc.want {
			t.Errorf("%v: %q, want %q", tc.beat, got, tc.want)
		}
	}
}
