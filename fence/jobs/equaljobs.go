package jobs

// equalJobs groups by digest the redelivered jobs at the worker that have neither a key nor an ID.
// Equal messages share a row in the failure journal, so without the groups a deploy would count as
// many interruptions of one job. The table's lock guards it.
type equalJobs map[string]*equalGroup

// equalGroup is a set of redelivered jobs with the same digest.
type equalGroup struct {
	jobs int
	// isDecided is set once an interruption of the group has been counted, or once the worker has
	// acknowledged an equal message, which shows that the message doesn't crash it.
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

// recordEnd notes how a job has ended, and returns the digest for its record. That is empty for a
// first delivery, and for an interruption that must not count as a crash.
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
