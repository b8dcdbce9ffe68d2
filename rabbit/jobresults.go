package rabbit

import (
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/workers"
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

// marks returns a mark for each other connection of a worker.
func (s *Server) marks(own *intake, of *workers.Worker) (all []*mark) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.conns {
		if c.intake == own {
			continue
		}
		if m := c.intake.mark(of); m != nil {
			all = append(all, m)
		}
	}
	return all
}

// endsJobs reports whether a command may take jobs out of their queue.
func (l *loop) endsJobs(cmd command) bool {
	return cmd.acknowledges() && (l.session.EndsJobs(cmd.frame) || l.tap.hasJobs(cmd.channel))
}

// decideBehindResults decides commands. The acknowledgement of a job ends its lease, so it waits until
// everything is decided that the worker has sent on its other connections.
func (l *loop) decideBehindResults(commands []command) {
	var marks []*mark
	first := slices.IndexFunc(commands, l.endsJobs)
	if first >= 0 {
		marks = l.server.marks(l.intake, l.worker)
	}
	if len(marks) > 0 {
		l.decideAll(commands[:first])
		commands = commands[first:]
	}
	// Two connections may wait for each other. So the commands behind the acknowledgements go first.
	yield := func() (all bool) {
		acked := make(map[uint16]bool)
		if commands, all = l.decideAhead(commands, acked); all {
			l.commands, all = l.decideAhead(l.commands, acked)
		}
		return all && len(l.commands) < session.MaxUnacked
	}
	if slices.ContainsFunc(marks, func(m *mark) bool { return !l.awaitMark(m, yield) }) && l.opts.Observe == nil {
		l.requeueInstead(commands)
	}
	l.decideAll(commands)
}

// awaitMark waits until a mark is passed. It gives up when the mark's connection has decided nothing
// for [Options.Timeout]. It calls yield while another connection waits for this one; yield reports
// whether it wants more commands.
func (l *loop) awaitMark(m *mark, yield func() bool) bool {
	seen, since := int64(-1), l.host.now()
	// The loop reads commands as long as it has no more than wanted.
	checked, wanted := since, -1
	for !l.session.Lost() {
		l.step(wakeup{commands: len(l.commands) <= wanted && !l.workerEnded, after: resultsCheck, closed: m.passed})
		select {
		case <-m.passed:
			return true
		default:
		}
		l.betweenBatches()
		now := l.host.now()
		if now.Sub(checked) < resultsCheck {
			continue
		}
		if n, _ := m.in.progress(); n != seen {
			seen, since = n, now
		} else if now.Sub(since) > l.opts.Timeout {
			return false
		}
		checked, wanted = now, -1
		if _, awaited := l.intake.progress(); awaited && yield() {
			wanted = len(l.commands)
		}
	}
	return false
}

// decideAhead decides the commands that may overtake the acknowledgements of jobs, and returns the
// others. acked has the channels of such acknowledgements. all is false when a command would put
// their messages back, so that it waits with everything behind it.
func (l *loop) decideAhead(commands []command, acked map[uint16]bool) (rest []command, all bool) {
	var ahead []command
	defer func() { l.decideAll(ahead) }()
	for i, cmd := range commands {
		switch {
		case cmd.acknowledges() && acked[cmd.channel], l.endsJobs(cmd):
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
func (l *loop) requeueInstead(commands []command) {
	for i, cmd := range commands {
		if !l.endsJobs(cmd) {
			continue
		}
		l.log.Warn("an acknowledged job goes back to its queue: messages on another connection of its worker are not decided",
			zap.Uint16("channel", cmd.channel), zap.Duration("limit", l.opts.Timeout))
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
func (l *loop) dropResult(ch *session.Channel, p *settle.Message) {
	if ch == nil || !ch.DropsResults || l.opts.Jobs == nil {
		return
	}
	d, err := l.resolver.askPolicy(p)
	if err != nil {
		return
	}
	if ref, err := fence.Choose(l.leases(), d, wishesOf(p).lease); err == nil {
		l.opts.Jobs.ResultDropped(ref.Identity)
	}
}

// requeueRefused has a refused acknowledgement put its jobs back, where their next run may pass. The
// end of the channel would do the same, but it also ends the worker's other jobs, and some workers exit.
func (l *loop) requeueRefused(cmd *command, ch *session.Channel, adm *admission) {
	if adm.err == nil || !mayPass(adm.err, adm.ref) || !cmd.ack.GoesBackAlone(ch) {
		return
	}
	l.refused("an acknowledgement, and put its job back into the queue", "", adm.err, zap.String("queue", cmd.ack.Queue))
	adm.free, adm.err = true, nil
	cmd.method, cmd.frame = wire.BasicNack, l.session.Requeue(cmd.ack)
}

// requeueIncomplete has an acknowledgement put its jobs back when one of their results was dropped.
// On a stream the acknowledgement is refused instead.
func (l *loop) requeueIncomplete(cmd *command, adm *admission) {
	if cmd.method != wire.BasicAck || !cmd.ack.Incomplete() {
		return
	}
	l.log.Warn("an acknowledged job must run again: one of its messages was refused on a channel without confirms",
		zap.String("queue", cmd.ack.Queue), zap.String("lease_id", adm.ref.LeaseID))
	l.ledger.cancel(adm.accepted)
	adm.free, adm.accepted, adm.err = true, nil, nil
	if cmd.frame = l.session.Requeue(cmd.ack); cmd.frame == nil {
		adm.err = &leaseclient.Error{Code: leaseclient.CodeUnavailable, Op: "ack", Detail: "a message of this job was refused on another channel"}
	}
}
