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

// Question returns a query for the jobs of a key. The query also finds jobs that a sidecar would
// normally omit because its roster report is full.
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
		return refusal(leaseclient.CodeNotFound, "that job waits. "+msgNotStarted)
	case !hasStarted && isShortened:
		return refusal(leaseclient.CodeNotFound, "no job with that id has begun, but one whose id or digest begins like it.\n"+
			"Give the whole id or digest, as `fencerider why` shows it")
	case p.options.RestartWorker && hung >= 0:
		p.printRestartAdvice("the key has a lost run. If it hangs,", attempts[hung].Who)
		return refusal(leaseclient.CodeNotFound, "that job or run is not there, and --restart-worker cannot be added afterwards")
	case !hasStarted && a.MayOmitJobs():
		return refusal(leaseclient.CodeNotFound, msgReportFull)
	case !hasStarted && len(started) > 0 && !digestPattern.MatchString(name):
		return refusal(leaseclient.CodeNotFound, "no job with that id runs, or is between two runs.\n"+msgNotStarted)
	}
	if err := SuggestCommands(a, p.Print); err != nil {
		return err
	}
	return refusal(leaseclient.CodeNotFound, "the key has another job or run now")
}

const msgNotStarted = "A job that has not begun cannot be cancelled. `fencerider why` shows the job that keeps the key"

var msgReportFull = "the job may be missing from a sidecar's report, which holds at most 500 jobs and is full.\n" +
	"That sidecar has not added the key to its report within " + display.Duration(roster.RequestTimeout.Milliseconds()) +
	". Repeat the command, or upgrade the sidecar if it runs v0.18.0 or earlier"

// SuggestCommands prints a `fencerider cancel` command for each job in a that is blocking its key.
// If no job is known to be blocking the key, it returns an error that explains why.
func SuggestCommands(a why.Answer, printLine func(line string)) error {
	var isOffered, mayPause bool
	for _, l := range a.Locks {
		job, found := l.Blocker()
		switch {
		case found:
			printAdvice(printLine, why.Advice{Text: "this makes " + job.String() + " a dead letter:", Command: job.CancelCommand(l.Identity)})
			if l.CancelAdvice != nil {
				printAdvice(printLine, *l.CancelAdvice)
			}
			isOffered = true
		case len(l.Begun) > 0 && l.Begun[0].MayHaveEnded && l.Holder == nil:
			job = l.Begun[0]
			printAdvice(printLine, why.Advice{
				Text: job.String() + " has failed, and may have ended since. " +
					"If it still pauses in its queue, this makes it a dead letter when it comes back within --wait:",
				Command: job.CancelCommand(l.Identity),
			})
			mayPause = true
		}
	}
	switch {
	case isOffered:
		return nil
	case slices.ContainsFunc(a.Locks, func(l why.Lock) bool { return l.Problem != "" }):
		return refusal(leaseclient.CodeUnavailable, "the records of that key cannot be read. `fencerider why` shows more")
	case a.MayOmitJobs():
		return refusal(leaseclient.CodeNotFound, msgReportFull)
	case slices.ContainsFunc(a.Locks, func(l why.Lock) bool { return l.Holder != nil }):
		return refusal(leaseclient.CodeNotFound, "the key's holder reports no job that can be cancelled.\n"+
			"That needs a rule with per_target: one. "+
			"A new run is reported within "+display.Duration(roster.MaxReportDelay.Milliseconds()))
	case mayPause:
		return refusal(leaseclient.CodeNotFound, "no job of that key runs, and the one that has failed may have ended")
	}
	return refusal(leaseclient.CodeNotFound, "no job of that key is known to run, or to run again. `fencerider why` shows more")
}

func printAdvice(printLine func(line string), a why.Advice) {
	printLine(a.Text)
	if a.Command != "" {
		printLine("  " + a.Command)
	}
}
