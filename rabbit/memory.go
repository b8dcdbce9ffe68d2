package rabbit

import (
	"context"
	"time"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
)

// MessageCopies is how many times a publish holds its body: as it came, as its effect, in the call to the lease store, and
// in frames for the broker.
const MessageCopies = 4

// gaugeStep is the least change of a connection's bytes that the budget hears of, unless they fall to zero. Most events
// change little, and the budget has one lock for all connections.
const gaugeStep = 16 << 10

// reserve waits until the budget has room for a message whose header has come, and returns the bytes that it has taken.
// Meanwhile the worker waits as it does for a busy broker. mayWait is false where the connection holds other messages
// that cannot go on before this one is read.
func (c *conn) reserve(size int, mayWait bool) (int64, error) {
	bytes := MessageCopies * int64(size)
	if !mayWait {
		c.account.Add(bytes)
		return bytes, nil
	}
	for {
		began := time.Now()
		ctx, cancel := context.WithTimeout(c.reading, c.opts.Timeout)
		err := c.account.Take(ctx, bytes)
		cancel()
		// During an alarm of the broker, other messages keep their bytes, and this one would wait there, too.
		alarmed := c.server.alarmSeen.Load() >= began.UnixNano()
		switch {
		case err == nil:
			return bytes, nil
		case c.reading.Err() != nil, !alarmed && c.opts.Observe == nil:
			return 0, err
		case !alarmed:
			return c.reserve(size, false) // observe mode refuses nothing
		}
	}
}

// giveBack ends the reservations of commands that are decided. From then on [loop.weigh] counts what is left of them.
func (l *loop) giveBack(commands []command) {
	var bytes int64
	for _, cmd := range commands {
		bytes += cmd.reserved
	}
	if bytes > 0 {
		l.weigh()
		l.account.Add(-bytes)
	}
}

// weighed is what the budget has last heard of a connection.
type weighed struct{ writes, jobs int64 }

// weigh tells the budget what the connection holds of decided messages, and of deliveries.
func (l *loop) weigh() {
	writes := int64(l.outbox.size+l.outbox.largeWrite()+l.session.TxBytes()) + l.ledger.effectBytes.Load()
	if differs(writes, l.weighed.writes) {
		l.account.Add(writes - l.weighed.writes)
		l.weighed.writes = writes
	}
	jobs := int64(l.session.JobBytes()) + l.toWorker.unwritten.Load()
	if differs(jobs, l.weighed.jobs) {
		l.account.SetJobs(jobs)
		l.weighed.jobs = jobs
	}
}

func differs(now, before int64) bool {
	return now != before && (now == 0 || max(now-before, before-now) >= gaugeStep)
}

// accept asks the gate to accept commits of one lease, and counts their effects until they end. Small effects are left out,
// since the length of the commit log bounds them. queue is the name of the presence queue.
func (g *ledger) accept(ctx context.Context, ref leaseclient.Ref, queue string, commits []leaseclient.Commit) ([]*fence.Accepted, error) {
	const smallEffect = 1 << 10
	accepted, err := g.begin(ctx, ref, queue, commits)
	g.mu.Lock()
	defer g.mu.Unlock()
	for i, a := range accepted {
		if _, prior := a.Prior(); !prior && len(commits[i].Effect) > smallEffect {
			g.effects[a] = len(commits[i].Effect)
			g.effectBytes.Add(int64(g.effects[a]))
		}
	}
	return accepted, err
}
