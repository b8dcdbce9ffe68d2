package traffic

import "slices"

// A job has its lease from its delivery on, also while it waits in the worker behind another job. So a worker that
// waits for a reply can hold any target of its queues, and neither the request nor the reply may need such a lease.

// nested reports whether jobs have waited for those of a queue, which have the targets of their callers' queue.
func (s *suggestion) nested(q *queueRule) bool {
	return slices.ContainsFunc(s.nestings, func(n nesting) bool {
		if s.ruleOf[n.inner.Queue] != q {
			return false
		}
		callers, target := s.ruleOf[n.outer.Queue], s.targetOf(n.inner)
		hasTarget := func(j *job) bool { return s.targetOf(j) == target }
		calledFromElsewhere := q.usage.ownCalls && callers != q && target != 0
		return hasTarget(n.outer) || calledFromElsewhere && slices.ContainsFunc(callers.items, hasTarget)
	})
}

// mayWaitForReplies is false if no request has got a reply, or if the writes show that each job is over before that.
func (s *suggestion) mayWaitForReplies() bool {
	return s.calls || s.answered && slices.ContainsFunc(s.callerQueues(), func(q *queueRule) bool {
		before, after := s.workOf(q)
		return before == 0 || after > 0
	})
}

// waitsAfterAck reports whether the jobs of a possible caller make at least half of their writes after the acknowledgement.
// It asks for more evidence than [suggestion.mayWaitForReplies], since it takes the leases from a queue.
func (s *suggestion) waitsAfterAck() bool {
	return slices.ContainsFunc(s.callerQueues(), func(q *queueRule) bool {
		before, after := s.workOf(q)
		return after > 0 && after >= before
	})
}

// callerQueues returns the rules of the jobs that may have sent requests.
func (s *suggestion) callerQueues() []*queueRule {
	return slices.DeleteFunc(slices.Clone(s.acks), func(q *queueRule) bool {
		return q.usage.ownCalls || q.target.sources == nil || q.like != nil
	})
}

// workOf counts the writes for a queue's jobs before and after their acknowledgement. It leaves out those of follow-up jobs.
func (s *suggestion) workOf(q *queueRule) (before, after int) {
	timely, late := s.writesFor(q)
	ofJobInHand := func(l writeLink) bool {
		return slices.ContainsFunc(l.write.links, func(other link) bool {
			return !other.late && other.to == l.to && s.fromTarget(other)
		})
	}
	return len(timely), len(slices.DeleteFunc(late, ofJobInHand))
}
