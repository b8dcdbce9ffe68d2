package proxy

import (
	"cmp"
	"context"
	"embed"
	"fmt"
	"html/template"
	"io"
	"math"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/fence/jobs/alerts"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/api"
	"github.com/starintel/fencerider/proxy/control"
	"github.com/starintel/fencerider/proxy/crashloop"
	"github.com/starintel/fencerider/proxy/display"
	"github.com/starintel/fencerider/proxy/roster"
	"github.com/starintel/fencerider/proxy/why"
)

// maxPageLeases is the maximum number of rows in each of the status page's tables of leases, jobs
// and awaited keys.
const maxPageLeases = 200

// maxPageReleases is the maximum number of normally released leases listed on the status page.
const maxPageReleases = 10

// maxFailingShown is the maximum number of failing jobs listed in the status.
const maxFailingShown = 10

// mode returns "observe" or "enforce".
func (s *Sidecar) mode() string {
	if s.opts.Observe {
		return "observe"
	}
	return "enforce"
}

// unprotected returns descriptions of the kinds of writes that are allowed without a lease.
func (s *Sidecar) unprotected() []string {
	out := []string{}
	if s.opts.Observe {
		out = append(out, observeModeWarning)
	}
	return append(out, s.opts.Policy().Unprotected()...)
}

// warnIfUnprotected logs a message if any writes are allowed without a lease. It logs a warning
// only if nothing at all is fenced, because most policies exempt some writes on purpose. The
// adapters log their own warning when a write arrives that matches no rule.
func (s *Sidecar) warnIfUnprotected() {
	switch {
	case s.opts.Observe:
		s.log.Warn(observeModeWarning)
	case len(s.unprotected()) == 0:
	case s.opts.Policy().NeedsNoLease():
		s.log.Warn("no policy rule requires a lease, so nothing is fenced")
	default:
		s.log.Info("the policy allows some writes without a lease; run `fencerider status` to list them")
	}
}

// currentStatus checks the servers and returns the sidecar's full status.
func (s *Sidecar) currentStatus(ctx context.Context) control.Status {
	status := s.buildStatus(s.checkServers(ctx))
	status.PolicyEdited = s.isPolicyEdited(ctx)
	status.Conditions = status.Evaluate()
	status.Summarize()
	return status
}

// buildStatus assembles the sidecar's status from the given check results and its local state,
// without contacting any server.
func (s *Sidecar) buildStatus(servers []control.Check) control.Status {
	checks, ready := s.addOwnChecks(servers)
	out := control.Status{
		Status: "success", Version: s.opts.Version, Instance: s.opts.Owner.InstanceID, Ready: ready, Passive: s.leases.Passive(),
		Mode: s.mode(), Checks: checks,
		Leases: []control.HeldLease{}, Jobs: s.jobStatus(), CommitsOpen: s.opts.Gate.Open(), Unprotected: s.unprotected(), Acknowledged: s.hub.recentAcks(),
	}
	for _, k := range s.leases.All() {
		out.Leases = append(out.Leases, control.HeldLease{
			Lease: api.ViewOf(k.Lease()), RemainingMS: max(0, k.Remaining().Milliseconds()), AgeMS: ageOf(k).Milliseconds(),
			HeartbeatMS: k.Heartbeat.Milliseconds(), Bound: k.Bound,
		})
	}
	out.Waits, out.Memory = s.opts.Waits.All(), s.opts.Budget.Status()
	out.Queues, out.OmittedQueues = s.reportedQueues()
	out.CallTimes = s.opts.Metrics.Calls.lastMinute()
	out.Waiting = cmp.Or(longestWait(out), s.jobs.WaitDetail())
	out.NoConsumerMS = s.noConsumer.reported().Milliseconds()
	out.Stalls = s.stalls.current()
	out.Blocked = blockedLocks(s.opts.Gate, maxBlockedShown)
	out.ReleasesWaiting = s.pendingReleases()
	out.LostResults, out.Hints = s.jobs.DroppedResults(), s.jobs.Hints()
	if len(out.LostResults) > 0 {
		out.LostTotal = out.LostResults[0].Number
	}
	failing := s.jobs.FailingJobs(alerts.FailingRequeues)
	out.Failing = failing[:min(len(failing), maxFailingShown)]
	out.FailingTotal = len(failing)
	interrupted := s.opts.Crashes.Jobs()
	out.Interrupted = interrupted[:min(len(interrupted), maxFailingShown)]
	out.InterruptedTotal = len(interrupted)
	out.GivenUp, out.GivenUpTotal = s.jobs.MaxRequeuesJobs()
	out.FailingNow = s.opts.Metrics.Attempts.recent.failingNow(time.Now())
	out.UnnamedWrites = new(s.opts.LeaseIDs.MissingIDCount())
	out.LatestUnnamed = s.opts.LeaseIDs.LatestMissingID()
	out.OriginAlerts = s.jobs.OriginAlerts()
	out.Unleased = s.opts.Recent.unleasedJobs()
	out.Refusals, out.Losses, out.Verdicts = s.opts.Recent.snapshot()
	return out
}

// longestWait describes the longest current wait for a key, or returns "" if no wait has lasted at
// least a second. Waiting jobs are considered only while the worker isn't processing any job.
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
	return "the sidecar has been waiting " + display.Duration(longest.AgeMS) + " for key " + longest.Identity.TargetID
}

// apiStatus responds with the status as JSON.
func (s *Sidecar) apiStatus(w http.ResponseWriter, r *http.Request) {
	if r.Method != http.MethodGet {
		w.Header().Set("Allow", http.MethodGet)
		api.WriteError(w, leaseclient.NewID("corr"), "", &leaseclient.Error{Code: leaseclient.CodeMethodNotAllowed, Op: "status"})
		return
	}
	for _, c := range s.opts.Checks {
		c.Login.refresh() // An operator may have just changed a password.
	}
	api.Respond(w, http.StatusOK, s.currentStatus(r.Context()))
}

//go:embed status.html statusfleet.html statusruns.html
var pageFiles embed.FS

// page is the template of the status page. The page uses no scripts or external resources, and
// reloads itself periodically. The `why` form is on a separate page, because a reload would clear
// its input field.
var page = template.Must(template.New("status.html").Funcs(template.FuncMap{
	"seconds": display.Duration, "join": strings.Join, "count": display.Count, "ending": why.OutcomeText, "reason": why.Reason, "chart": chartOf,
	"exactly": preciseDuration, "word": display.ShellWord, "split": strings.Split, "odd": func(n int) bool { return n%2 == 1 },
	"detail": why.DetailText, "jobState": why.StateText, "decision": why.DecisionText,
	"waitNote":         func() string { return why.WaitNote },
	"noConsumerAdvice": func() string { return why.NoConsumerAdvice },
	"tone":             toneOf,
	"resendAdvice":     func() string { return why.ResendAdvice },
	"keylessAdvice":    func() string { return crashloop.KeylessAdvice },
	"share":            func(percent float64) string { return strconv.FormatFloat(percent, 'f', 2, 64) + "%" },
}).ParseFS(pageFiles, "*.html"))

// pageView is the data passed to the status page's templates.
type pageView struct {
	control.Status
	Word, Tone, Now string
	More, MoreJobs  int
	Host            string
	// FleetWord is the part of the headline that summarizes the problems across all sidecars. It is
	// empty if the other sidecars have no further problems to show.
	FleetWord string
	// Holders describes the current lease holder of each key that this sidecar has been waiting for
	// the longest.
	Holders map[leaseclient.Identity]string
	// Refresh is the number of seconds after which the page reloads itself. Zero disables
	// reloading.
	Refresh        int
	Lost, Released []control.Loss
	// Fleet describes all sidecars. If the caller isn't allowed to see other sidecars, Fleet is
	// nil, and Failed and FleetKinds are empty.
	Fleet      *why.Fleet
	Failed     why.Recent
	FleetKinds kindChart
	// Kinds holds the processing times of each job kind, for this sidecar only.
	Kinds []kindDurations
	// Key is the key entered in the `why` form, and Answer is the result for that key.
	Key    string
	Answer pageAnswer
	// Forbidden is set if the caller isn't allowed to run `why` queries.
	Forbidden bool
}

// servePage serves the status page, which anyone who can reach the admin listener may read. The
// page shows this sidecar's keys and leases, and the hosts of sidecars with the same owner, but no
// secrets. Callers that pass [Sidecar.maySeeFleet] also see the state of the other sidecars.
func (s *Sidecar) servePage(w http.ResponseWriter, r *http.Request) {
	query := r.URL.Query()
	if key := strings.TrimSpace(query.Get("key")); key != "" || query.Has("why") {
		s.serveAnswer(w, r, key)
		return
	}
	read := s.readOverview(r.Context())
	v := pageView{Status: s.buildStatus(read.servers), Holders: read.holders}
	v.PolicyEdited = read.policyEdited
	v.Kinds = s.opts.Metrics.Attempts.slowestKinds()
	v.Lost, v.Released = s.opts.Recent.endedLeases()
	v.Released = v.Released[:min(len(v.Released), maxPageReleases)]
	if s.maySeeFleet(r) {
		v.Fleet = &read.fleet
		v.Failed = read.failed
		v.FleetKinds = read.kinds
		for i, j := range v.Failing {
			v.Failing[i].Requeues = read.failed.RequeuesOf(j)
		}
	} else {
		for i := range v.Failing {
			v.Failing[i].Error = "" // A worker's error message may contain secrets.
		}
		for i := range v.GivenUp {
			v.GivenUp[i].Error = ""
		}
	}
	v.setHeadline(read.fleet)
	v.More, v.MoreJobs = max(0, len(v.Leases)-maxPageLeases), max(0, len(v.Jobs)-maxPageLeases)
	v.Leases, v.Jobs = v.Leases[:len(v.Leases)-v.More], v.Jobs[:len(v.Jobs)-v.MoreJobs]
	v.Waits = v.Waits[:min(len(v.Waits), maxPageLeases)]
	if !query.Has("paused") {
		v.Refresh = int(pageCacheTTL.Seconds())
	}
	s.render(w, http.StatusOK, page.Name(), v)
}

// serveAnswer serves the page that shows the output of `fencerider why` for a key. If key is empty,
// the page shows only the input form.
func (s *Sidecar) serveAnswer(w http.ResponseWriter, r *http.Request, key string) {
	if !s.maySeeFleet(r) {
		s.render(w, http.StatusForbidden, "why", pageView{Word: "why", Forbidden: true})
		return
	}
	if key == "" {
		s.render(w, http.StatusOK, "why", pageView{Word: "why"})
		return
	}
	answer, wait := s.readAnswer(r.Context(), key)
	code := http.StatusOK
	if wait > 0 {
		code = http.StatusTooManyRequests
	}
	s.render(w, code, "why", pageView{Word: "why", Key: key, Answer: answer, Refresh: int(math.Ceil(wait.Seconds()))})
}

// render executes the named status page template and writes it as the HTTP response.
func (s *Sidecar) render(w http.ResponseWriter, code int, name string, v pageView) {
	v.Now = timestampNow()
	if s.opts.About != nil {
		v.Host = s.opts.About().Host
	}
	h := w.Header()
	h.Set("Content-Type", "text/html; charset=utf-8")
	h.Set("Cache-Control", "no-store")
	h.Set("Content-Security-Policy", "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'; base-uri 'none'; form-action 'self'")
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Referrer-Policy", "no-referrer")
	w.WriteHeader(code)

	var text strings.Builder
	err := page.ExecuteTemplate(&text, name, v)
	if err == nil {
		_, err = io.WriteString(w, escapeControls(text.String()))
	}
	if err != nil {
		s.log.Debug("failed to render or send the status page", zap.Error(err))
	}
}

// escapeControls replaces the control characters in html, other than newlines, with \uXXXX escapes.
// The page includes text that workers choose, such as queue names, and html/template doesn't escape
// control characters. They could reverse the text direction of a line, or send escape sequences to
// the terminal of someone using curl.
func escapeControls(html string) string {
	var escaped strings.Builder
	for _, r := range html {
		if r != '\n' && display.IsControl(r) {
			fmt.Fprintf(&escaped, `\u%04x`, r)
		} else {
			escaped.WriteRune(r)
		}
	}
	return escaped.String()
}
