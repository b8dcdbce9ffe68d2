package proxy

import (
	"cmp"
	"context"
	_ "embed"
	"fmt"
	"html/template"
	"net/http"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/api"
	"github.com/starintel/fencerider/proxy/control"
	"github.com/starintel/fencerider/proxy/roster"
	"github.com/starintel/fencerider/proxy/why"
)

// maxPageLeases bounds the leases, the jobs and the waits on the status page.
const maxPageLeases = 200

// mode returns "observe" or "enforce".
func (s *Sidecar) mode() string {
	if s.opts.Observe {
		return "observe"
	}
	return "enforce"
}

// unprotected lists the writes that pass without a lease.
func (s *Sidecar) unprotected() []string {
	out := []string{}
	if s.opts.Observe {
		out = append(out, notProtected)
	}
	return append(out, s.opts.Policy().Unprotected()...)
}

// warnOfUnprotected logs one line if any write passes without a lease. It is a warning only if nothing needs a lease. Most
// policies let some writes pass on purpose, and the adapters warn of a write that passes for want of a rule when it comes.
func (s *Sidecar) warnOfUnprotected() {
	switch {
	case s.opts.Observe:
		s.log.Warn(notProtected)
	case len(s.unprotected()) == 0:
	case s.opts.Policy().NeedsNoLease():
		s.log.Warn("no rule of the policy asks for a lease, so nothing is fenced")
	default:
		s.log.Info("the policy lets some writes pass without a lease; `fencerider status` lists them")
	}
}

// statusNow collects the status.
func (s *Sidecar) statusNow(ctx context.Context) control.Status {
	checks, ready := s.check(ctx)
	out := control.Status{
		Status: "success", Version: s.opts.Version, Instance: s.opts.Owner.InstanceID, Ready: ready, Passive: s.leases.Passive(),
		Mode: s.mode(), Checks: checks,
		Leases: []control.HeldLease{}, Jobs: s.jobStatus(), CommitsOpen: s.opts.Gate.Open(), Unprotected: s.unprotected(), Acknowledged: s.hub.acknowledged(),
	}
	for _, k := range s.leases.All() {
		out.Leases = append(out.Leases, control.HeldLease{
			Lease: api.ViewOf(k.Lease()), RemainingMS: max(0, k.Remaining().Milliseconds()), AgeMS: ageOf(k).Milliseconds(),
			HeartbeatMS: k.Heartbeat.Milliseconds(), Bound: k.Bound,
		})
	}
	out.Waits, out.Memory = s.opts.Waits.All(), s.opts.Budget.Status()
	out.Waiting = cmp.Or(longestWait(out), s.jobs.Awaited())
	out.NoConsumerMS = s.noConsumer.shown().Milliseconds()
	out.Blocked = blockedLocks(s.opts.Gate, maxBlockedShown)
	out.ReleasesWaiting = s.untoldReleases()
	out.LostResults, out.Hints = s.jobs.LostResults(), s.jobs.Hints()
	out.OriginAlerts = s.jobs.OriginAlerts()
	out.Unleased = s.opts.Recent.unleasedJobs()
	out.Refusals, out.Losses, out.Verdicts = s.opts.Recent.show()
	return out
}

// longestWait names the target that has been waited for the longest, from one second on. Jobs count while the worker has none in hand.
func longestWait(v control.Status) string {
	var longest roster.Wait
	if len(v.Waits) > 0 {
		longest = v.Waits[0]
	}
	idle := !slices.ContainsFunc(v.Jobs, func(j jobs.Status) bool { return j.State == jobs.InHand })
	for _, j := range v.Jobs {
		if idle && j.State == jobs.Waiting && j.AgeMS > longest.AgeMS {
			longest = roster.Wait{Identity: j.Identity, AgeMS: j.AgeMS}
		}
	}
	if longest.AgeMS < time.Second.Milliseconds() {
		return ""
	}
	return "has waited " + why.Span(longest.AgeMS) + " for " + longest.Identity.TargetID
}

// apiStatus responds with the status as JSON.
func (s *Sidecar) apiStatus(w http.ResponseWriter, r *http.Request) {
	if r.Method != http.MethodGet {
		w.Header().Set("Allow", http.MethodGet)
		api.Fail(w, leaseclient.NewID("corr"), "", &leaseclient.Error{Code: leaseclient.CodeMethodNotAllowed, Op: "status"})
		return
	}
	for _, c := range s.opts.Checks {
		c.Login.refresh() // an operator may just have changed a password
	}
	api.Respond(w, http.StatusOK, s.statusNow(r.Context()))
}

//go:embed status.html
var statusPage string

// page is the status page. It has no script, loads nothing, and reloads itself.
var page = template.Must(template.New("status").Funcs(template.FuncMap{"seconds": why.Span}).Parse(statusPage))

// pageView is the data of the status page.
type pageView struct {
	control.Status
	Word, Tone, Now string
	More, MoreJobs  int
	Host            string
	// Holders names who holds the targets of the longest waits.
	Holders map[leaseclient.Identity]string
}

// resultsLost counts the lost results of a status, which keeps only the latest ones.
func resultsLost(n int) string {
	switch n {
	case 1:
		return "1 result lost"
	case jobs.MaxLostResults:
		return fmt.Sprintf("at least %d results lost", n)
	}
	return fmt.Sprintf("%d results lost", n)
}

// servePage serves the status page. Everybody who reaches the admin listener may read the page. It has targets and leases of this
// sidecar, hosts of the same owner, and no secret.
func (s *Sidecar) servePage(w http.ResponseWriter, r *http.Request) {
	v := pageView{Status: s.statusNow(r.Context()), Word: "ready", Tone: "good", Now: moment()}
	switch {
	case s.ending():
		v.Word, v.Tone = "shutting down", "warn"
	case v.Passive:
		v.Word, v.Tone = "passive", "warn"
	case s.opts.Observe:
		v.Word, v.Tone = "not protected (observe mode)", "bad"
	case !v.Ready:
		v.Word, v.Tone = "not ready", "bad"
	case v.Waiting != "" || len(v.Blocked) > 0:
		v.Word, v.Tone = "ready, waiting", "warn"
	}
	if n := len(v.LostResults); n > 0 {
		v.Word, v.Tone = v.Word+", "+resultsLost(n), "bad"
	}
	if n := len(v.Leases); n > maxPageLeases {
		v.Leases, v.More = v.Leases[:maxPageLeases], n-maxPageLeases
	}
	if n := len(v.Jobs); n > maxPageLeases {
		v.Jobs, v.MoreJobs = v.Jobs[:maxPageLeases], n-maxPageLeases
	}
	v.Waits = v.Waits[:min(len(v.Waits), maxPageLeases)]
	if s.opts.Why != nil {
		v.Host, v.Holders = s.opts.About().Host, s.opts.Why.Holders(r.Context(), v.Waits)
	}
	h := w.Header()
	h.Set("Content-Type", "text/html; charset=utf-8")
	h.Set("Cache-Control", "no-store")
	h.Set("Content-Security-Policy", "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'; base-uri 'none'; form-action 'none'")
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Referrer-Policy", "no-referrer")
	if err := page.Execute(w, v); err != nil {
		s.log.Debug("the status page was not read to its end", zap.Error(err))
	}
}
