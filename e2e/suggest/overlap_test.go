package suggest

import (
	"regexp"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/leaseclient/retry"
)

// longJob is the time that the first of the later jobs takes, unless the second one, which has the same target, begins beside it.
const longJob = 150 * time.Millisecond

// enter notes that a job begins, and whether another job of its target is unacknowledged.
func (s *site) enter(j job, leased bool) {
	if j.Day == 1 || s.lacksKey(j) || j.Periodic && s.kinds == noKinds {
		return
	}
	s.mu.Lock()
	s.running[s.leaseKey(j)]++
	beside := s.running[s.leaseKey(j)] > 1
	if beside {
		s.overlapped = append(s.overlapped, j)
	}
	if !leased {
		s.unleased = append(s.unleased, j)
	}
	s.mu.Unlock()

	if beside {
		s.markOverlap()
	}
	s.linger(j)
	if j.Unseen == overlong && leased {
		retry.Sleep(s.t.Context(), overlongJob)
	}
}

// linger lets the first of the later jobs take [longJob].
func (s *site) linger(j job) {
	if j != s.later[0] {
		return
	}
	select {
	case <-s.overlap:
	case <-time.After(longJob):
	}
}

// leave notes that the worker is about to acknowledge a job.
func (s *site) leave(j job) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.running[s.leaseKey(j)] = max(0, s.running[s.leaseKey(j)]-1)
}

var warnsOfQueue = regexp.MustCompile(`(?m)^# (Not fenced|Can overlap): queue "`)

// checkOneAtATime requires that each job had a lease, and that no two jobs of a target have overlapped. An exception needs a
// reason in the application, and a warning of the command.
func (s *site) checkOneAtATime(of suggestion) {
	s.mu.Lock()
	defer s.mu.Unlock()
	seenBatch := s.burst && (s.consuming == bulkBatches || s.batches() && s.acksAtOnce)
	if (seenBatch || s.names == idleQueue) && warnsOfQueue.MatchString(of.stderr) {
		return
	}
	assert.Empty(s.t, s.overlapped, "jobs that ran beside another job of their target")
	assert.Empty(s.t, s.unleased, "jobs without a lease")
}
