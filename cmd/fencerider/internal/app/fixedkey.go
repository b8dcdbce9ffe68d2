package app

import "go.uber.org/zap"

// warnIfFixedLeaseMismatch logs a warning if the policy requires a different lease than the one
// that the sidecar holds for its fixed key. The fixed key's lease then doesn't fence the worker's
// writes. This isn't an error, because the worker can acquire the required lease itself.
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
