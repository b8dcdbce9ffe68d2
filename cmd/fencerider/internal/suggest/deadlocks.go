package suggest

import (
	"slices"

	"github.com/starintel/fencerider/fence/traffic"
)

// A job has its lease from its delivery on, also while it waits in the worker behind another job. So a worker that
// waits for a reply can hold any target of its queues, and neither the request nor the reply may need such a lease.

// isNestedCall reports whether jobs have waited for those of a queue, which have the targets of their callers' queue.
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

// blocksReplies reports whether a reply could wait for an earlier message of its own queue: one that has sent the request,
// or one that the worker never acknowledges.
func (s *suggestion) blocksReplies(q *queueRule) bool {
	fromItself := func(t traffic.Topic) bool { return s.callerOf(t) == q && s.ruleOf[t.Through] == q }
	return q.usage.Inbox && (q.usage.Batch == 0 || slices.ContainsFunc(s.Topics, fromItself))
}

// callerOf returns the rule of the jobs whose target a request has named; nil if the topic is not their target.
func (s *suggestion) callerOf(t traffic.Topic) *queueRule {
	if q := s.ruleOf[t.Queue]; q != nil && slices.Contains(q.key.sources, t.Source) {
		return q
	}
	return nil
}

// mayWaitForReplies reports whether a reply has come to a job in hand, or to jobs that may go on after their acknowledgement.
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

// awaitedAfterAck reports whether a queue carries the calls of jobs that go on after their acknowledgement. A few foreign
// writes do not show that.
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
