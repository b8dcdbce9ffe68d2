package jobs

// equalJobs groups, by digest, the redelivered jobs at the worker that have neither a key nor an
// ID. Identical messages share one row in the failure journal, so without this grouping a single
// deploy would look like many interruptions of the same job. It is guarded by the table's mutex.
type equalJobs map[string]*equalGroup

// equalGroup is a set of redelivered jobs with the same digest.
type equalGroup struct {
	jobs int
	// isDecided is set once a closed channel should no longer count as a crash caused by this
	// group's message. That happens when one crash has already been counted. It also happens when
	// the worker acknowledges an identical message, which shows that the message doesn't crash it.
	isDecided bool
}

func (e *equalJobs) add(u *unleasedJob) {
	if !u.Redelivered || u.MessageID != "" {
		return
	}
	if *e == nil {
		*e = equalJobs{}
	}
	if u.group = (*e)[u.Digest]; u.group == nil {
		u.group = &equalGroup{}
		(*e)[u.Digest] = u.group
	}
	u.group.jobs++
}

func (e *equalJobs) remove(u *unleasedJob) {
	if u.group == nil {
		return
	}
	if u.group.jobs--; u.group.jobs == 0 {
		delete(*e, u.Digest)
	}
}

// recordEnd updates u's group of identical messages with the outcome in r. It returns the digest to
// store in u's record. It returns "" if u isn't in a group, as on a first delivery. It also returns
// "" if u's channel closed and that must not count as a crash.
func (e *equalJobs) recordEnd(u *unleasedJob, r Record) (digest string) {
	if group := (*e)[u.Digest]; group != nil && r.Outcome == Acknowledged {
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
