package rabbit

import (
	"context"
	"errors"
	"time"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/failpoint"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/session"
	"github.com/starintel/fencerider/rabbit/wire"
)

// admission is what policy, lease and gate have said about one publish or one acknowledgement.
type admission struct {
	// free is set when the command needs no lease. Otherwise ref is its lease, and commit what the
	// gate is asked to accept.
	free   bool
	ref    leaseclient.Ref
	commit leaseclient.Commit
	// held is set for a command of a transaction. The gate is asked at the commit of the transaction.
	held bool
	// release, when set, ends the use of a lease that was acquired for the message.
	release func()
	// repeatable is set when the commit id follows from the message's own id, so that the worker may
	// send the message once more and get the same commit.
	repeatable bool
	// right is what the worker's user needs for the message and is not known to have.
	right string
	// group is the Begin that accepted and err come from; nil when there was none.
	group    *group
	accepted *fence.Accepted
	err      error
}

// planned returns the commit that a message of a transaction needs; nil when it needs no lease.
func (a *admission) planned() *session.Planned {
	if a.free {
		return nil
	}
	return &session.Planned{Ref: a.ref, Commit: a.commit}
}

// decide asks the policy and the gate about every batch, and puts what is allowed into the queue to
// the broker, in the order in which the worker has sent it.
func (c *conn) decide(batches <-chan []command, toBroker chan<- outbound) {
	defer c.dropTransactions()
	for {
		c.sendOwn(toBroker)
		var commands []command
		var ok bool
		select {
		case f := <-c.tasks:
			f(toBroker)
			c.forgetDropped()
			continue
		case commands, ok = <-batches:
		}
		if !ok {
			return
		}
		commands = more(commands, batches)
		for len(commands) > 0 {
			commands = c.carryBehindResults(commands, batches, toBroker)
		}
	}
}

// carryAll is carry for commands as the worker has sent them.
func (c *conn) carryAll(commands []command, toBroker chan<- outbound) {
	for len(commands) > 0 {
		n := cutAtCommit(commands)
		c.carry(c.splitAcks(commands[:n]), toBroker)
		c.intake.count(nil, commands[:n])
		commands = commands[n:]
	}
}

// more adds the commands that were read while the last batch was decided. One Begin for many
// messages costs the store little more than one for a few.
func more(commands []command, batches <-chan []command) []command {
	size := 0
	for _, cmd := range commands {
		size += cmd.size()
	}
	for len(commands) <= batchCommands && size < batchBytes {
		select {
		case next, ok := <-batches:
			if !ok {
				return commands
			}
			for _, cmd := range next {
				size += cmd.size()
			}
			commands = append(commands, next...)
		default:
			return commands
		}
	}
	return commands
}

// carry decides about commands and executes them.
func (c *conn) carry(commands []command, toBroker chan<- outbound) {
	// All commands of the batch together wait no longer than this for leases that other holders have.
	patience := time.Now().Add(c.s.opts.Timeout)
	for len(commands) > 0 {
		b := c.judge(commands, patience)
		for i, cmd := range commands[:len(b.admissions)] {
			adm := &b.admissions[i]
			if adm.group != nil {
				b.await(adm.group)
				adm.group.left--
			}
			c.execute(cmd, adm, toBroker)
			c.forgetDropped()
			if adm.release != nil {
				adm.release()
			}
		}
		c.awaitProof(&b.admissions[len(b.admissions)-1])
		commands = commands[len(b.admissions):]
	}
}

// judge finds the lease of every publish, and asks the gate to accept the commits: one Begin for
// each lease, all at the same time. When a publish has to wait until another holder releases its
// lease, the batch ends before it. The publishes before it are executed first and release the
// leases that were acquired for them.
func (c *conn) judge(commands []command, patience time.Time) *batch {
	out := make([]admission, len(commands))
	var groups []*group
	byRef := make(map[leaseclient.Ref]*group)
	modes := make(map[uint16]bool)
	atOnce := func() bool { return len(groups) > 0 || time.Now().After(patience) }
	for i, cmd := range commands {
		if cmd.publish == nil && cmd.ack == nil {
			switch cmd.method {
			case wire.ChannelOpen:
				modes[cmd.channel] = false
			case wire.TxSelect:
				modes[cmd.channel] = true
			}
			continue
		}
		if ch := c.channel(cmd.channel); ch != nil && c.dropping(ch) {
			// The message is dropped together with its channel. A new channel may have the same number
			// before the message is executed. Then the message is refused, since the policy was not asked
			// whether it needs a lease.
			out[i].err = &leaseclient.Error{
				Code: leaseclient.CodeUnavailable, Op: "begin", Detail: "the channel was being closed when this message came",
			}
			continue
		}
		adm := c.resolveCommand(cmd, atOnce)
		if len(groups) > 0 && errors.Is(adm.err, fence.ErrBusy) {
			out = out[:i]
			break
		}
		adm.held = c.inTx(cmd.channel, modes)
		out[i] = adm
		if adm.err != nil || adm.free || adm.held {
			continue
		}
		g := byRef[adm.ref]
		if g == nil {
			g = &group{done: make(chan struct{})}
			byRef[adm.ref] = g
			groups = append(groups, g)
		}
		g.at = append(g.at, i)
		g.left++
		out[i].group = g
		if adm.right != "" {
			out = out[:i+1] // see awaitProof
			break
		}
	}
	if len(groups) > 0 {
		c.awaitBroker()
		failpoint.Hit("rabbit.before-begin")
	}
	b := &batch{admissions: out, groups: groups, progress: make(chan struct{}, len(groups))}
	for _, g := range groups {
		ctx, cancel := context.WithTimeout(c.ctx, c.s.opts.Timeout)
		g.cancel = cancel
		start := func() {
			defer func() {
				cancel()
				close(g.done)
				b.progress <- struct{}{}
			}()
			c.begin(ctx, out[g.at[0]].ref, g.at, out)
			failpoint.Hit("rabbit.after-begin")
		}
		if len(groups) == 1 {
			start()
			continue
		}
		// The decider waits for each of these goroutines in batch.await.
		go start()
	}
	return b
}

// inTx reports whether a publish is part of a transaction. modes has the channels on which an
// earlier command of the same batch selects transactions, or opens a new channel.
func (c *conn) inTx(id uint16, modes map[uint16]bool) bool {
	if tx, ok := modes[id]; ok {
		return tx
	}
	ch := c.channel(id)
	return ch != nil && ch.Transacted()
}
