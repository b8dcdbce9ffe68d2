package rabbit

import (
	"cmp"
	"slices"

	"github.com/starintel/fencerider/rabbit/dispatch"
)

// Stall describes a queue whose worker has room for a job, while none of the jobs that wait in the
// sidecar can start and a limit keeps the sidecar from fetching more.
type Stall struct {
	VHost string
	dispatch.Stall
}

// Stalls returns the stalled queues as of the latest tick, sorted by virtual host and name. If
// several consumers of a queue are stalled, their waiting jobs are added up, and the other fields
// describe the consumer that started a job last.
//
// A long backlog that is draining normally is listed too, so callers must check [Stall.Since].
func (s *Server) Stalls() (all []Stall) {
	var found []Stall
	s.mu.Lock()
	for c := range s.conns {
		if stalls := c.stalls.Load(); stalls != nil {
			found = append(found, *stalls...)
		}
	}
	s.mu.Unlock()
	slices.SortFunc(found, func(a, b Stall) int {
		return cmp.Or(cmp.Compare(a.VHost, b.VHost), cmp.Compare(a.Queue, b.Queue), b.Since.Compare(a.Since))
	})
	for _, stall := range found {
		if n := len(all) - 1; n >= 0 && all[n].VHost == stall.VHost && all[n].Queue == stall.Queue {
			all[n].Waiting += stall.Waiting
		} else {
			all = append(all, stall)
		}
	}
	return all
}

// PossibleStalls returns the consumers that, as of the latest tick, were either stalled behind a
// single active consumer's backlog or had emptied their queue; see [dispatch.Dispatcher.PossibleStalls].
func (s *Server) PossibleStalls() (all []dispatch.Stall) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.conns {
		if stalls := c.possibleStalls.Load(); stalls != nil {
			all = append(all, *stalls...)
		}
	}
	return all
}

// publishStalls makes the connection's stalls available to [Server.Stalls] and [Server.PossibleStalls].
func (c *conn) publishStalls() {
	var all []Stall
	for _, stall := range c.loop.dispatch.Stalls() {
		if stall.Limit.Code == dispatch.LimitMemoryBudget {
			stall.Limit.Value = c.opts.Budget.Status().Limit
		}
		all = append(all, Stall{c.vhost, stall})
	}
	c.stalls.Store(&all)
	c.possibleStalls.Store(new(c.loop.dispatch.PossibleStalls()))
}
