package dispatch

// DelayedJobs returns how many delayed jobs the connection holds that haven't started to wait for
// their leases, by queue. It returns nil if there are none.
func (s *Dispatcher) DelayedJobs() (byQueue map[string]int) {
	for ch := range s.channels {
		for _, a := range ch.held.notYetDue {
			if byQueue == nil {
				byQueue = map[string]int{}
			}
			byQueue[a.Queue]++
		}
	}
	return byQueue
}
