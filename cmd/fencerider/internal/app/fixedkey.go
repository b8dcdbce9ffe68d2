package app

import "go.uber.org/zap"

// warnIfFixedLeaseMismatch logs a warning if the sidecar holds a lease for a fixed key (--target),
// but the policy requires a different lease. The fixed key's lease then doesn't fence the worker's
// writes. This isn't an error, because the worker can acquire the required lease itself.
func (s *sidecar) warnIfFixedLeaseMismatch() {
	if s.fixed == nil {
		return
	}
	if why := s.Policy().MismatchWith(s.fixed.Request.Identity); why != "" {
		s.Log.Warn("the policy requires a different lease than the one held for the fixed key (--target), "+
			"so writes will be refused or will not be fenced by that key",
			zap.String("why", why),
			zap.String("remedy", "change the rule's identity to match the fixed key's, "+
				"or change the fixed key's identity on all replicas with flags such as --workflow"))
	}
}
