package rabbit

import (
	"sync"

	"github.com/starintel/fencerider/rabbit/dispatch"
)

// movedJobs collects the deliveries whose jobs have got an earlier place, until the dispatcher's next decision. An event would
// not do: it could arrive behind the grant of a later job. movedJobs is safe for concurrent use.
type movedJobs struct {
	mu  sync.Mutex
	all map[*dispatch.Arrival]bool
}

func (m *movedJobs) add(a *dispatch.Arrival) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.all == nil {
		m.all = make(map[*dispatch.Arrival]bool)
	}
	m.all[a] = true
}

// take implements [dispatch.Rules.TakeMoved].
func (m *movedJobs) take() (all []*dispatch.Arrival) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for a := range m.all {
		all = append(all, a)
	}
	m.all = nil
	return all
}
