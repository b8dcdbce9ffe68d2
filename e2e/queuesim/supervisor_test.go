package queuesim

import (
	"context"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/proxy/handover"
)

// supervisor starts and restarts the process of a worker, as `fencerider follow` does. A nil supervisor does nothing.
type supervisor struct {
	// ctx ends with the sidecar.
	ctx      context.Context
	worker   *worker
	restarts *handover.QueueWorker
}

func newSupervisor(ctx context.Context, s *sidecar) *supervisor {
	v := &supervisor{ctx: ctx, worker: s.worker}
	h := handover.New(handover.Options{Disconnect: s.server.Disconnect, OnNewWorker: s.jobs.RecordNewWorker, Logger: zap.NewNop()})
	v.restarts = handover.NewQueueWorker(h, s.jobs, v.kill)
	return v
}

// begin returns when the worker's next process may start.
func (v *supervisor) begin() {
	if v != nil {
		v.restarts.Begin(v.ctx)
		v.restarts.Join(v)
	}
}

// end reports that the worker's process has exited.
func (v *supervisor) end() {
	if v != nil {
		v.restarts.Leave(v)
	}
}

// kill ends the worker's process, also in the middle of a job.
func (v *supervisor) kill() {
	k := v.worker
	k.w.locked(func() {
		if c := k.client; c != nil && !isClosed(c.killed) {
			k.w.logf("%s is restarted", k.name)
			c.leaving = true
			close(c.killed)
			c.conn.Close()
		}
	})
}

// Ended implements [handover.Supervisor].
func (*supervisor) Ended() bool { return false }
