package suggest

import (
	"slices"

	"github.com/starintel/fencerider/fence/traffic"
)

// This file detects request/reply patterns in which leases could cause a deadlock. A job holds its
// lease from the moment it is delivered, even while it sits in the worker's prefetch buffer. A
// worker that waits for a reply may therefore hold the lease on any key of its queues, so neither
// the request nor the reply can be allowed to need such a lease.

// isNestedCall reports whether q's jobs serve requests from other jobs (the callers), which wait
// for the reply and use the same keys. With leases, a job of q could wait forever for a lease that
// its caller holds, or that another job in the caller's queue holds.
func (s *suggestion) isNestedCall(q *queueRule) bool {
	return slices.ContainsFunc(s.Nestings, func(n traffic.Nesting) bool {
		outer, inner := n[0], n[1]
		if s.ruleOf[inner.Queue] != q {
			return false
		}
		callers, jobKey := s.ruleOf[outer.Queue], s.keyOf(inner)
		hasKey := func(j *traffic.Job) bool { return s.keyOf(j) == jobKey }
		calledFromElsewhere := q.usage.OwnCalls && callers != q && jobKey != 0
		return hasKey(outer) || calledFromElsewhere && slices.ContainsFunc(callers.Jobs, hasKey)
	})
}

// blocksReplies reports whether leases could make a reply in q wait behind an earlier message in
// the same queue. That happens if the earlier message is the job that sent the request. It also
// happens if the worker never acknowledges the queue's messages.
func (s *suggestion) blocksReplies(q *queueRule) bool {
	fromItself := func(t traffic.Topic) bool { return s.callerOf(t) == q && s.ruleOf[t.Through] == q }
	return q.usage.Inbox && (q.usage.Batch == 0 || slices.ContainsFunc(s.Topics, fromItself))
}

// callerOf returns the queue rule of the job that sent the request t. The request was traced to
// that job because both contain the same value. callerOf returns nil if that value isn't the job's
// key.
func (s *suggestion) callerOf(t traffic.Topic) *queueRule {
	if q := s.ruleOf[t.Queue]; q != nil && slices.Contains(q.key.sources, t.Source) {
		return q
	}
	return nil
}

// mayWaitForReplies reports whether jobs may block while they wait for replies. One sign is a reply
// that arrived while the job that sent the request was unacknowledged. The other is a job that sent
// a request and seems to keep working after its acknowledgement.
func (s *suggestion) mayWaitForReplies() bool {
	return s.Calls || slices.ContainsFunc(s.Topics, func(t traffic.Topic) bool {
		caller := s.callerOf(t)
		if caller == nil {
			return false
		}
		_, after := s.countWritesAroundAck(caller)
		return t.Late || after > 0
	})
}

// awaitedAfterAck reports whether q carries requests or replies for jobs that keep working after
// they are acknowledged. Writes after the acknowledgement are a sign of this, but only if there are
// at least as many as before the acknowledgement. A few such writes may come from something other
// than the job.
func (s *suggestion) awaitedAfterAck(q *queueRule) bool {
	return slices.ContainsFunc(s.Topics, func(t traffic.Topic) bool {
		caller := s.callerOf(t)
		if caller == nil || s.ruleOf[t.Through] != q {
			return false
		}
		before, after := s.countWritesAroundAck(caller)
		return t.Late || after > 0 && after >= before
	})
}
