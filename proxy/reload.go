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

// stalePolicyTimeout limits how long a reload spends checking whether other sidecars still use the
// previous policy.
const stalePolicyTimeout = 2 * time.Second

// apiReload handles POST /reload, which reloads the policy and the certificates.
func (s *Sidecar) apiReload(w http.ResponseWriter, r *http.Request) {
	o := control.ReloadOptions{AllowKeyChange: r.URL.Query().Get(control.AllowKeyChangeParam) == "true"}
	code, out := http.StatusOK, s.opts.Reload(o)
	if out.Failed() {
		code = http.StatusUnprocessableEntity
	}
	// Publish this sidecar's status report right away. If another sidecar is reloaded next, it must
	// see that this sidecar already uses the new policy.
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

// stalePolicyWarnings returns warnings about other sidecars that still use a policy that this
// sidecar has replaced in a reload.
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
		return []string{"couldn't read the lease store to check whether other sidecars still use the previous policy"}
	}
	return why.StalePolicyWarnings(list, why.Reload{
		Instance: s.opts.Owner.InstanceID,
		Replaced: replaced,
		Queues:   s.jobs.Queues(),
	})
}

// isPolicyEdited reports whether the policy file differs from the loaded policy.
func (s *Sidecar) isPolicyEdited(ctx context.Context) bool {
	return s.opts.IsPolicyEdited != nil && s.opts.IsPolicyEdited(ctx)
}
