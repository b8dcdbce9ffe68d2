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

// holdsUpReplies reports whether a reply could wait for an earlier message of its own queue: one that has sent the request,
// or one that the worker never acknowledges.
func (s *suggestion) holdsUpReplies(q *queueRule) bool {
	fromItself := func(t topic) bool { return s.callerOf(t) == q && s.ruleOf[t.through] == q }
	return q.usage.inbox && (q.usage.batch == 0 || slices.ContainsFunc(s.topics, fromItself))
}

// callerOf returns the rule of the jobs whose target a request has named; nil if the topic is not their target.
func (s *suggestion) callerOf(t topic) *queueRule {
	if q := s.ruleOf[t.of.queue]; q != nil && slices.Contains(q.target.sources, t.of.source) {
		return q
	}
	return nil
}

// mayWaitForReplies reports whether a reply has come to a job in hand, or to jobs that may go on after their acknowledgement.
func (s *suggestion) mayWaitForReplies() bool {
	return s.calls || slices.ContainsFunc(s.topics, func(t topic) bool {
		caller := s.callerOf(t)
		if caller == nil {
			return false
		}
		_, after := s.workOf(caller)
		return t.late || after > 0
	})
}

// awaitedAfterAck reports whether a queue carries the calls of jobs that go on after their acknowledgement. A few foreign
// writes do not show that.
func (s *suggestion) awaitedAfterAck(q *queueRule) bool {
	return slices.ContainsFunc(s.topics, func(t topic) bool {
		caller := s.callerOf(t)
		if caller == nil || s.ruleOf[t.through] != q {
			return false
		}
		before, after := s.workOf(caller)
		return t.late || after > 0 && after >= before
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
