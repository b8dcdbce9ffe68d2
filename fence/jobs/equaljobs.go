package jobs

// maxGroupsPerQueue limits how many different messages of one queue get journal rows of their own
// when a channel closes, so that a large prefetch doesn't evict the rows of other jobs. A job that
// crashes its worker is redelivered ahead of the jobs behind it, so it is among the oldest.
const maxGroupsPerQueue = 64

// equalJobs groups, by digest, the redelivered jobs at the worker that have neither a key nor an
// ID. Identical messages share one row in the failure journal, so without this grouping a single
// deploy would look like many interruptions of the same job. It is guarded by the table's mutex.
type equalJobs struct {
	groups map[string]*equalGroup
	// perQueue counts the groups by queue.
	perQueue map[string]int
}

// equalGroup is a set of redelivered jobs with the same digest.
type equalGroup struct {
	queue string
	jobs  int
	// isDecided is set once a closed channel should no longer count as a crash caused by this
	// group's message. That happens when one crash has already been counted. It also happens when
	// the worker acknowledges an identical message, which shows that the message doesn't crash it.
	isDecided bool
}

func (e *equalJobs) add(u *unleasedJob) {
	if !u.Redelivered || u.MessageID != "" {
		return
	}
	if e.groups == nil {
		e.groups, e.perQueue = map[string]*equalGroup{}, map[string]int{}
	}
	if u.group = e.groups[u.Digest]; u.group == nil {
		if e.perQueue[u.Queue] == maxGroupsPerQueue {
			return
		}
		u.group = &equalGroup{queue: u.Queue}
		e.groups[u.Digest] = u.group
		e.perQueue[u.Queue]++
	}
	u.group.jobs++
}

func (e *equalJobs) remove(u *unleasedJob) {
	if u.group == nil {
		return
	}
	if u.group.jobs--; u.group.jobs > 0 {
		return
	}
	delete(e.groups, u.Digest)
	if e.perQueue[u.group.queue]--; e.perQueue[u.group.queue] == 0 {
		delete(e.perQueue, u.group.queue)
	}
}

// recordEnd updates u's group of identical messages with the outcome in r. It returns the digest to
// store in u's record. It returns "" if u isn't in a group, as on a first delivery. It also returns
// "" if u's channel closed and that must not count as a crash.
func (e *equalJobs) recordEnd(u *unleasedJob, r Record) (digest string) {
	if group := e.groups[u.Digest]; group != nil && r.Outcome == Acknowledged {
		group.isDecided = true
	}
	if u.group == nil {
		return ""
	}
	if r.Cause == ChannelClosed {
		if u.group.isDecided {
			return ""
		}
		u.group.isDecided = true
	}
	return u.Digest
}
