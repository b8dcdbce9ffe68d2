package app

import (
	"go.uber.org/zap"

	"github.com/starintel/fencerider/cmd/fencerider/internal/usage"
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

// TryPolicy reads the policy file for dev, and refuses one under which no write of the fixed target can pass. Other
// commands only warn, since a deployment that runs must start again.
func (p *Parts) TryPolicy() error {
	if err := p.ReadPolicy(); err != nil {
		return err
	}
	h, err := holderOf(p.Config, p.Policy(), "")
	if err != nil || h.fixed == nil || p.Mode == "observe" {
		return err
	}
	if m := p.Policy().MismatchWith(h.fixed.Request.Identity); m.Total {
		return usage.Errorf("%s, so every fenced write would be refused: %s\n-> %s", otherLease, m.Reason, sameIdentity)
	}
	return nil
}
