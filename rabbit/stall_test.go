package rabbit

import (
	"io"
	"net"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/rabbit/wire"
)

// harmlessPause is the longest pause that is no stall, with a heartbeat of 5 s.
const harmlessPause = 7500 * time.Millisecond

// stallable is a connection with an open channel without confirms. It is its own boot clock, and a host that only ticks.
type stallable struct {
	*world
	others *otherJobs
	boot   time.Duration
}

func newStallable() *stallable {
	p := &stallable{boot: time.Hour}
	p.world, p.others = unconfirmed()
	p.l.host = p
	p.reads(wire.ChannelOpen)
	p.runs(tickInterval)
	return p
}

func (p *stallable) Boot() time.Duration    { return p.boot }
func (p *stallable) step(wakeup)            { p.runs(tickInterval) }
func (p *stallable) pauses(d time.Duration) { p.boot += d }
func (p *stallable) losesBroker()           { p.l.onBrokerEnd(io.EOF) }

func (p *stallable) runs(d time.Duration) {
	for range d / tickInterval {
		p.boot += tickInterval
		p.l.intake.stall.recordTick(p, 5*time.Second)
	}
}

func (p *stallable) reads(methods ...wire.Method) {
	for _, m := range methods {
		p.l.intake.count([]command{{channel: 1, method: m}}, nil)
	}
}

func TestJobsRunAgainIfAStallMayHaveLostTheirMessages(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		pause time.Duration
		then  func(*stallable)
		again bool
	}{
		"a stall":                    {harmlessPause + 1, func(*stallable) {}, true},
		"a shorter pause":            {harmlessPause, func(*stallable) {}, false},
		"the wall clock steps ahead": {0, func(p *stallable) { p.clock = p.clock.Add(time.Hour) }, false},
		"the wall clock steps back":  {time.Minute, func(p *stallable) { p.clock = p.clock.Add(-time.Minute) }, true},
		"the close shows late":       {time.Hour, func(p *stallable) { p.runs(10 * time.Second) }, true},
		"the stall is long ago":      {time.Hour, func(p *stallable) { p.runs(10*time.Second + tickInterval) }, false},
		"the worker has confirms":    {time.Hour, func(p *stallable) { p.reads(wire.ConfirmSelect) }, false},
		"the channel is closed":      {time.Hour, func(p *stallable) { p.reads(wire.BasicPublish, wire.ChannelClose) }, true},
		"a close gets no reply":      {time.Hour, func(p *stallable) { p.l.closing.Store(true) }, true},
		"a close gets its reply":     {time.Hour, func(p *stallable) { p.l.closing.Store(true); p.l.session.HandleBrokerClose() }, false},
	} {
		p := newStallable()

		p.pauses(c.pause)
		c.then(p)
		p.losesBroker()

		assert.Equal(t, c.again, p.others.markedFor(jobs.SidecarStalled) > 0, name)
	}
}

func TestWithoutAStallOnlyAResetThatMayLoseAMessageRetriesJobs(t *testing.T) {
	t.Parallel()
	sent := func(p *stallable) { p.l.sentUnfenced = true }
	for name, c := range map[string]struct {
		given  func(*stallable)
		reason error
		again  bool
	}{
		"behind an unfenced message":      {sent, errUnconfirmed, true},
		"before an undecided message":     {func(p *stallable) { p.reads(wire.BasicPublish) }, errLate, true},
		"a write misses its deadline":     {sent, os.ErrDeadlineExceeded, true},
		"the commit log has each message": {func(*stallable) {}, errUnconfirmed, false},
		"a read finds the node dead":      {sent, errBrokerLost, false},
		"a write finds the node dead":     {sent, syscall.EPIPE, false},
		"a refusal finds the worker gone": {sent, net.ErrClosed, false},
	} {
		p := newStallable()
		c.given(p)

		p.l.resetBroker(c.reason)

		assert.Equal(t, c.again, p.others.markedFor(jobs.MessagesUndecided) > 0, name)
	}
}

func TestAcknowledgementsWaitOnceAfterAStall(t *testing.T) {
	t.Parallel()
	p, other := newStallable(), &barrier{in: &intake{}}
	waitAfter := func(pause time.Duration) time.Duration {
		p.pauses(pause)
		start := p.boot
		p.l.awaitCloses([]*barrier{other})
		return p.boot - start
	}

	assert.Zero(t, waitAfter(harmlessPause))
	assert.Equal(t, time.Second, waitAfter(1))
	assert.Zero(t, waitAfter(0), "the next acknowledgement")

	p.pauses(time.Minute)
	p.runs(tickInterval)
	assert.Equal(t, time.Second-2*tickInterval, waitAfter(5*time.Second), "a second pause does not replace the wait")

	other.in.stall.recordTick(p, 5*time.Second)
	p.runs(time.Minute)
	assert.Equal(t, time.Second, waitAfter(0), "only the other connection has stood still")

	other.in.stall.end()
	p.runs(time.Minute)
	assert.Zero(t, waitAfter(0), "the other connection has ended")
}

func TestJobsStartedBeforeTheWorkerSeesTheCloseAfterAStallAreRetried(t *testing.T) {
	t.Parallel()
	var clock leasetest.Clock
	others := &otherJobs{}
	s := newScripted(t, script{options: func(o *Options) { others.Scheduler, o.Jobs, o.Clock = o.Jobs, others, &clock }})
	worker, broker := s.start()
	worker.reads(&s.group, nil).put(openFrame(1))
	worker.until(wire.ChannelOpenOK)

	clock.Suspend(time.Minute)
	_ = broker.Close()
	worker.until(wire.ConnectionClose)
	_ = worker.Close()
	assert.NoError(t, s.server.Shutdown(t.Context())) // returns when the connection has ended

	assert.Equal(t, 2, others.markedFor(jobs.SidecarStalled), "the jobs are marked at the close, and when the worker has heard of it")
}

func (j *otherJobs) MarkAllForRetry(cause jobs.RetryCause, affected func(leaseclient.Identity, uint64) bool) {
	j.mu.Lock()
	defer j.mu.Unlock()
	const channelElsewhere = 1 << 40
	if affected(leaseclient.Identity{}, channelElsewhere) {
		j.marks = append(j.marks, cause)
	}
}

// markedFor returns how often the jobs were marked for a cause.
func (j *otherJobs) markedFor(cause jobs.RetryCause) (n int) {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, mark := range j.marks {
		if mark == cause {
			n++
		}
	}
	return n
}
