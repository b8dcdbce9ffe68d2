package rabbit

import (
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/session"
	"github.com/starintel/fencerider/rabbit/settle"
	"github.com/starintel/fencerider/rabbit/wire"
)

// resultsCheck is how often an acknowledgement that waits checks whether the wait can end.
const resultsCheck = 5 * time.Millisecond

// results counts the commands that may need the lease of a job, acknowledgements aside.
func results(commands []command) (n int64) {
	for _, cmd := range commands {
		if cmd.publish != nil || cmd.method == wire.TxCommit {
			n++
		}
	}
	return n
}

// marks returns a mark for each other connection of a connection's worker.
func (s *Server) marks(c *conn) (all []*mark) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for o := range s.conns {
		if o == c {
			continue
		}
		if m := o.intake.mark(c.worker); m != nil {
			all = append(all, m)
		}
	}
	return all
}

// endsJobs reports whether a command may take jobs out of their queue.
func (c *conn) endsJobs(cmd command) bool {
	if !cmd.acknowledges() {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.session.EndsJobs(cmd.frame)
}

// carryBehindResults carries commands out. The acknowledgement of a job ends its lease, so it waits
// until everything is decided that the worker has sent on its other connections. It returns the
// commands that were read in the meantime.
func (c *conn) carryBehindResults(commands []command, batches <-chan []command, toBroker chan<- outbound) (later []command) {
	var marks []*mark
	first := slices.IndexFunc(commands, c.endsJobs)
	if first >= 0 {
		marks = c.s.marks(c)
	}
	if len(marks) == 0 {
		c.carryAll(commands, toBroker)
		return nil
	}
	c.carryAll(commands[:first], toBroker)
	commands = commands[first:]
	decided := c.awaitMarks(marks, toBroker, func() {
		// Two connections may wait for each other. So the commands behind the acknowledgements go first.
		var all bool
		acked := make(map[uint16]bool)
		if commands, all = c.carryAhead(commands, acked, toBroker); all {
			later, all = c.carryAhead(later, acked, toBroker)
		}
		if all && len(later) < session.MaxUnacked {
			later, _ = c.carryAhead(append(later, more(nil, batches)...), acked, toBroker)
		}
	})
	if !decided {
		c.requeueInstead(commands)
	}
	c.carryAll(commands, toBroker)
	return later
}

// awaitMarks waits until all marks are passed. It gives up when a connection has decided nothing for
// [Options.Timeout]. It calls yield while another connection waits for this one.
func (c *conn) awaitMarks(marks []*mark, toBroker chan<- outbound, yield func()) bool {
	check := time.NewTicker(resultsCheck)
	defer check.Stop()
	seen, since := int64(-1), time.Now()
	for len(marks) > 0 {
		select {
		case <-marks[0].passed:
			marks, seen = marks[1:], -1
		case f := <-c.tasks:
			f(toBroker)
			c.sendOwn(toBroker)
		case <-c.ctx.Done():
			return false
		case <-check.C:
			if n, _ := marks[0].in.progress(); n != seen {
				seen, since = n, time.Now()
			} else if time.Since(since) > c.s.opts.Timeout {
				return false
			}
			if _, awaited := c.intake.progress(); awaited {
				yield()
			}
		}
	}
	return true
}

// carryAhead carries out the commands that may overtake the acknowledgements of jobs, and returns the
// others. acked has the channels of such acknowledgements. all is false when a command would put
// their messages back, so that it waits with everything behind it.
func (c *conn) carryAhead(commands []command, acked map[uint16]bool, toBroker chan<- outbound) (rest []command, all bool) {
	var ahead []command
	defer func() { c.carryAll(ahead, toBroker) }()
	for i, cmd := range commands {
		switch {
		case cmd.acknowledges() && acked[cmd.channel], c.endsJobs(cmd):
			acked[cmd.channel], rest = true, append(rest, cmd)
		case cmd.channel == 0, acked[cmd.channel] && cmd.endsDeliveries():
			return append(rest, commands[i:]...), false
		default:
			ahead = append(ahead, cmd)
		}
	}
	return rest, true
}

// requeueInstead has the acknowledgements of jobs put their messages back. The results that were not
// decided are refused when the leases end, so the jobs must run again.
func (c *conn) requeueInstead(commands []command) {
	for i, cmd := range commands {
		if !c.endsJobs(cmd) {
			continue
		}
		c.log.Warn("an acknowledged job goes back to its queue: messages on another connection of its worker are not decided",
			zap.Uint16("channel", cmd.channel), zap.Duration("limit", c.s.opts.Timeout))
		a, _ := wire.ParseAcknowledgement(cmd.method, cmd.frame.Payload()) // endsJobs has read it
		a.Requeue = true
		commands[i].method, commands[i].frame = wire.BasicNack, a.Append(nil, cmd.channel, wire.BasicNack)
	}
}

// mayPass reports whether the next run of a job may be spared a refusal. A job that went back for any
// other refusal would run for ever. presented is the lease of the refused message, if it had one.
func mayPass(err error, presented leaseclient.Ref) bool {
	code := leaseclient.CodeOf(err)
	return code.Info().Retryable || code == leaseclient.CodeLost && presented.LeaseID != ""
}

// dropResult tells the jobs of a message that ends with its channel. Without confirms the worker
// learns of that too late to hold its acknowledgement back.
func (c *conn) dropResult(ch *channel, p *settle.Message) {
	if ch == nil || !ch.dropsResults || c.s.opts.Jobs == nil {
		return
	}
	d, err := c.askPolicy(p)
	if err != nil {
		return
	}
	if ref, err := fence.Choose(c.leases(), d, wishesOf(p).lease); err == nil {
		c.s.opts.Jobs.ResultDropped(ref.Identity)
	}
}

// requeueIncomplete has an acknowledgement put its jobs back when one of their results was dropped.
// On a stream the acknowledgement is refused instead.
func (c *conn) requeueIncomplete(cmd *command, adm *admission) {
	if cmd.method != wire.BasicAck || !cmd.ack.Incomplete() {
		return
	}
	c.log.Warn("an acknowledged job must run again: one of its messages was refused on a channel without confirms",
		zap.String("queue", cmd.ack.Queue), zap.String("lease_id", adm.ref.LeaseID))
	if adm.accepted != nil {
		c.end(adm.accepted, leaseclient.OutcomeCancelled)
	}
	adm.free, adm.accepted, adm.err = true, nil, nil
	c.mu.Lock()
	defer c.mu.Unlock()
	if cmd.frame = c.session.Requeue(cmd.ack); cmd.frame == nil {
		adm.err = &leaseclient.Error{Code: leaseclient.CodeUnavailable, Op: "ack", Detail: "a message of this job was refused on another channel"}
	}
}
