package cancel

import (
	"regexp"
	"slices"
	"strings"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/display"
	"github.com/starintel/fencerider/proxy/roster"
	"github.com/starintel/fencerider/proxy/why"
)

// Question returns a query for all jobs of a key. The query also finds jobs that a sidecar would
// normally leave out because its status report has reached the size limit.
func Question(key string) why.Question { return why.Question{Text: key, AllJobs: true} }

// selectJob returns the started job of l that matches the operator's --job and --token flags, and
// reports whether there is a match.
func (o Options) selectJob(l why.Lock) (why.StartedJob, bool) {
	for _, b := range l.Begun {
		isSeenAttempt := b.Repeats || b.Token == o.Token
		switch {
		case b.Digest == o.Job:
			return b, isSeenAttempt
		case b.Job.MessageID == o.Job && o.Job != "":
			return b, isSeenAttempt || o.Token == 0
		}
	}
	return why.StartedJob{}, false
}

// digestPattern matches a message digest. The length varies because digests are printed without
// leading zeros.
var digestPattern = regexp.MustCompile(`^[0-9a-f]{12,16}$`)

// noMatchError returns an error that explains why no job in a matches the operator's flags. It
// prints the command for cancelling the key's current job only if the operator could plausibly have
// meant that job.
func (p *Prepared) noMatchError(a why.Answer) error {
	var started []why.StartedJob
	var waiting []why.SidecarItem
	var attempts []why.Attempt
	for _, l := range a.Locks {
		started = append(started, l.Begun...)
		waiting = append(waiting, l.Waiting...)
		attempts = append(attempts, l.Attempts...)
	}
	name := p.options.Job
	hasStarted := slices.ContainsFunc(started, func(b why.StartedJob) bool { return b.Job.MessageID == name || b.Digest == name })
	isShortened := slices.ContainsFunc(started, func(b why.StartedJob) bool {
		return strings.HasPrefix(b.Job.MessageID, name) || strings.HasPrefix(b.Digest, name)
	})
	waits := slices.ContainsFunc(waiting, func(p why.SidecarItem) bool { return p.Job.MessageID == name })
	hung := slices.IndexFunc(attempts, func(r why.Attempt) bool { return r.Stale && !r.EndsSoon })

	switch {
	case !hasStarted && waits:
		return refusal(leaseclient.CodeNotFound, "the job is still waiting to start. "+msgNotStarted)
	case !hasStarted && isShortened:
		return refusal(leaseclient.CodeNotFound, "the value of --job matches only the beginning of a job's ID or digest.\n"+
			"Pass the full ID or digest, as shown by `fencerider why`")
	case p.options.RestartWorker && hung >= 0:
		p.printRestartAdvice("an attempt for this key lost its lease but may still be running. If it is stuck,", attempts[hung].Who)
		return refusal(leaseclient.CodeNotFound, "no current job matches --job and --token. "+
			"If the job was already cancelled, --restart-worker can't be added afterward")
	case !hasStarted && a.MayOmitJobs():
		return refusal(leaseclient.CodeNotFound, msgReportFull)
	case !hasStarted && len(started) > 0 && !digestPattern.MatchString(name):
		return refusal(leaseclient.CodeNotFound, "no job with that ID is running or waiting to be retried.\n"+msgNotStarted)
	}
	if err := SuggestCommands(a, p.Print); err != nil {
		return err
	}
	return refusal(leaseclient.CodeNotFound, "the key's current job or attempt doesn't match --job and --token. "+
		"To cancel the current one, use the command shown above")
}

const msgNotStarted = "A job can't be cancelled before it starts. Run `fencerider why` to see which job is blocking the key"

var msgReportFull = "the job was not found, but a sidecar has more jobs than fit in its status report (at most 500).\n" +
	"That sidecar was asked for this key's jobs, but did not report them within " +
	display.Duration(roster.RequestTimeout.Milliseconds()) + ". Run the command again"

// SuggestCommands prints a `fencerider cancel` command for each job in a that is blocking its key.
// If no job is known to be blocking the key, it returns an error that explains why.
func SuggestCommands(a why.Answer, printLine func(line string)) error {
	var isOffered, mayPause bool
	for _, l := range a.Locks {
		job, found := l.Blocker()
		switch {
		case found:
			printAdvice(printLine, why.Advice{
				Text:    "to cancel and dead-letter " + job.String() + ", run:",
				Command: job.CancelCommand(l.Identity),
			})
			if l.CancelAdvice != nil {
				printAdvice(printLine, *l.CancelAdvice)
			}
			isOffered = true
		case len(l.Begun) > 0 && l.Begun[0].MayHaveEnded && l.Holder == nil:
			job = l.Begun[0]
			printAdvice(printLine, why.Advice{
				Text: job.String() + " failed earlier, but may have finished since then. " +
					"If it is still queued for a retry, this command dead-letters it, provided that it is redelivered within --wait:",
				Command: job.CancelCommand(l.Identity),
			})
			mayPause = true
		}
	}
	switch {
	case isOffered:
		return nil
	case slices.ContainsFunc(a.Locks, func(l why.Lock) bool { return l.Problem != "" }):
		return refusal(leaseclient.CodeUnavailable, "cannot read the key's state from the lease store. Run `fencerider why` for details")
	case a.MayOmitJobs():
		return refusal(leaseclient.CodeNotFound, msgReportFull)
	case slices.ContainsFunc(a.Locks, func(l why.Lock) bool { return l.Holder != nil }):
		return refusal(leaseclient.CodeNotFound, "the key is leased, but the lease holder reports no job that can be cancelled.\n"+
			"Only jobs under a policy rule with per_target: one can be cancelled. "+
			"If the job has only just started, try again in "+display.Duration(roster.MaxReportDelay.Milliseconds()))
	case mayPause:
		return refusal(leaseclient.CodeNotFound,
			"no job is running for this key, and the job that failed earlier may have finished since then")
	}
	return refusal(leaseclient.CodeNotFound, "found no job for this key that is running or waiting to be retried. "+
		"A retry that the worker has published itself can't be cancelled before it starts. "+
		"Run `fencerider why` for details")
}

func printAdvice(printLine func(line string), a why.Advice) {
	printLine(a.Text)
	if a.Command != "" {
		printLine("  " + a.Command)
	}
}
