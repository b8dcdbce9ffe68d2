package jobs_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence/jobs"
)

func hasEnded(j jobs.Job) bool {
	select {
	case <-j.Lost():
		return true
	default:
		return false
	}
}

// getsMany hands out jobs of n targets.
func (s *sidecar) getsMany(n int) (all []jobs.Job) {
	for i := range n {
		all = append(all, s.gets(fmt.Sprint("t", i)))
	}
	return all
}

func TestJobsThatHangTogetherEndWithinTwiceTheLimit(t *testing.T) {
	for name, cancel := range map[string]func(*sidecar, jobs.Job){
		"no reaction":       func(*sidecar, jobs.Job) {},
		"a rejection":       func(_ *sidecar, j jobs.Job) { j.Done() },
		"a closed channel":  func(_ *sidecar, j jobs.Job) { j.Abandon() },
		"the worker's word": func(s *sidecar, j jobs.Job) { s.table.Stopped(j.Ref().LeaseID, nil) },
	} {
		run(t, name, byIdentity, func(s *sidecar) {
			all := s.getsMany(8)
			passes(hold + 2*time.Second)
			assert.True(s.t, hasEnded(all[0]))
			cancel(s, all[0])

			passes(hold - 3*time.Second)
			assert.False(s.t, hasEnded(all[1]), "the next job may have waited in the buffer")
			passes(5 * time.Second)

			for i, j := range all {
				assert.True(s.t, hasEnded(j), "job %d", i)
			}
		})
	}
}

func TestBufferedJobOutlastsSlowJobsOfAWorkerThatGetsOn(t *testing.T) {
	for name, getsOn := range map[string]func(s *sidecar, slow, quick jobs.Job){
		"a late acknowledgement": func(_ *sidecar, slow, _ jobs.Job) {
			slow.Acknowledging()
			slow.Done()
		},
		"a late write": func(s *sidecar, slow, _ jobs.Job) {
			s.table.WriteFailed(jobs.FailedWrite{Fault: jobs.LeaseRefused, LeaseID: slow.Ref().LeaseID})
			slow.Done()
		},
		"a job in time": func(_ *sidecar, slow, quick jobs.Job) {
			slow.Done()
			quick.Done()
		},
	} {
		run(t, name, byIdentity, func(s *sidecar) {
			all := s.getsMany(4)
			passes(hold + 2*time.Second)

			getsOn(s, all[0], all[1])
			passes(hold + 2*time.Second)

			assert.False(s.t, hasEnded(all[3]))
		})
	}
}
