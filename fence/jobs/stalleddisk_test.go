package jobs_test

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/fence/state"
)

// stallingDisk is a pool whose state file can stall.
type stallingDisk struct {
	*sidecar
	stalls  atomic.Bool
	resumed chan struct{}
}

func (d *stallingDisk) SaveJobs(changes map[uint64]*state.Job) error {
	if d.stalls.Load() {
		<-d.resumed
	}
	return d.sidecar.SaveJobs(changes)
}

func TestStalledStateFileStopsNoTimeLimit(t *testing.T) {
	run(t, "and catches up", byIdentity, func(s *sidecar) {
		disk := &stallingDisk{sidecar: s, resumed: make(chan struct{})}
		s.opts.Pool = disk
		s.crash()
		all := []jobs.Job{s.deliver("a"), s.deliver("b")}
		disk.stalls.Store(true)
		all[0].Complete()

		advanceTime(hold + 2*time.Second)
		assert.True(s.t, hasEnded(all[1]))

		all[1].Complete()
		advanceTime(time.Hour)
		close(disk.resumed)
		advanceTime(time.Second)
		s.crash()
		assert.Empty(s.t, s.table.Status())
	})
}

func hasEnded(j jobs.Job) bool {
	select {
	case <-j.Lost():
		return true
	default:
		return false
	}
}
