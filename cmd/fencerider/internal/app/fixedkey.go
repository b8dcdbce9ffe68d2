package app

import "go.uber.org/zap"

// warnIfFixedLeaseMismatch logs a policy under which the fixed target's lease does not fence the worker. That is no error, since the
// worker can acquire the policy's lease by itself.
func (s *sidecar) warnIfFixedLeaseMismatch() {
	if s.fixed == nil {
		return
	}
	if why := s.Policy().MismatchWith(s.fixed.Request.Identity); why != "" {
		s.Log.Warn("the policy asks for another lease than that of the fixed target, so writes are refused, or are not fenced by that target",
			zap.String("why", why),
			zap.String("remedy", "give the rule the identity of the fixed target, or change that identity in all replicas with flags such as --workflow"))
	}
}
