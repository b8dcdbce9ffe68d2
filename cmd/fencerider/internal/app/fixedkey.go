package app

import (
	"go.uber.org/zap"
)

const (
	// otherLease says that a policy and a fixed target disagree, and sameIdentity is the remedy.
	otherLease   = "the policy asks for another lease than that of the fixed target"
	sameIdentity = "give the rule the identity of the fixed target, or change that identity in all replicas with flags such as --workflow"
)

// warnOfOtherLease logs a policy under which the fixed target's lease does not fence the worker.
func (s *sidecar) warnOfOtherLease() {
	if s.fixed == nil {
		return
	}
	if m := s.Policy().MismatchWith(s.fixed.Request.Identity); m.Reason != "" {
		s.Log.Warn(otherLease+", so writes are refused, or are not fenced by that target",
			zap.String("why", m.Reason), zap.String("remedy", sameIdentity))
	}
}
