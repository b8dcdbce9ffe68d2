package proxy

import (
	"context"
	"net/http"
	"slices"
	"time"

	"github.com/starintel/fencerider/proxy/api"
	"github.com/starintel/fencerider/proxy/control"
	"github.com/starintel/fencerider/proxy/why"
)

// stalePolicyTimeout bounds the search for the sidecars that a reload has left behind.
const stalePolicyTimeout = 2 * time.Second

// apiReload reads the policy and the certificates again.
func (s *Sidecar) apiReload(w http.ResponseWriter, r *http.Request) {
	code, out := http.StatusOK, s.opts.Reload()
	if out.Failed() {
		code = http.StatusUnprocessableEntity
	}
	// The next sidecar's reload must find the new policy in this one's report.
	select {
	case s.reportSoon <- struct{}{}:
	default:
	}
	isPolicy := func(f control.Reloaded) bool { return f.Name == control.PolicyFile && f.OK }
	if i := slices.IndexFunc(out.Reloaded, isPolicy); i >= 0 {
		out.Reloaded[i].Warnings = append(out.Reloaded[i].Warnings, s.stalePolicyWarnings(r.Context())...)
	}
	api.Respond(w, code, out)
}

// stalePolicyWarnings names the other sidecars that still run a policy which this one has replaced.
func (s *Sidecar) stalePolicyWarnings(ctx context.Context) []string {
	if s.opts.Why == nil || s.opts.ReplacedPolicies == nil {
		return nil
	}
	replaced := s.opts.ReplacedPolicies()
	if len(replaced) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, stalePolicyTimeout)
	defer cancel()
	list, err := s.opts.Why.Sidecars(ctx)
	if err != nil {
		return []string{"the lease store does not say whether other sidecars still run the previous policy"}
	}
	return why.StalePolicyWarnings(list, why.Reload{
		Instance: s.opts.Owner.InstanceID,
		Replaced: replaced,
		Queues:   s.jobs.Queues(),
	})
}

// isPolicyEdited reports whether the policy file differs from the policy in force.
func (s *Sidecar) isPolicyEdited(ctx context.Context) bool {
	return s.opts.IsPolicyEdited != nil && s.opts.IsPolicyEdited(ctx)
}
