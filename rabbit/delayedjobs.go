package rabbit

import "github.com/starintel/fencerider/fence/jobs"

// DelayedJobs returns how many jobs of each queue were waiting for their countdown or ETA at the
// latest tick. The job scheduler doesn't know such a job until it is due.
func (s *Server) DelayedJobs() map[jobs.QueueID]int {
	s.mu.Lock()
	defer s.mu.Unlock()
	all := map[jobs.QueueID]int{}
	for c := range s.conns {
		if delayed := c.delayed.Load(); delayed != nil {
			for queue, n := range *delayed {
				all[jobs.QueueID{VHost: c.vhost, Name: queue}] += n
			}
		}
	}
	return all
}
