package rabbit

import (
	"sync"

	"github.com/starintel/fencerider/rabbit/dispatch"
)

// movedJobs collects the deliveries whose jobs have moved ahead of other jobs with the same key.
// The dispatcher fetches the list when it next runs. Sending the loop an event wouldn't work,
// because the event could arrive after a later job has been granted the lease. movedJobs is safe
// for concurrent use.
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
