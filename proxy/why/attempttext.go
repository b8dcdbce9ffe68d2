package why

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/proxy/display"
	"github.com/starintel/fencerider/proxy/journal"
)

// OutcomeText says in a few words how a run has ended.
func OutcomeText(r journal.Row) string {
	switch {
	case r.Suspects != "" && r.Lock.TargetID != "":
		// Several jobs may have made the refused write, and the row's run is only one of them.
		return string(r.Outcome) + " (perhaps by another job)"
	case r.Cause != "":
		return string(r.Outcome) + " (" + r.Cause + ")"
	}
	return string(r.Outcome)
}

// Reason says why a run has failed, as far as the sidecar and the worker know.
func Reason(r journal.Row) string {
	reason := joinNonEmpty("; ", r.Error, sidecarReason(r), brokerReason(r))
	switch {
	case reason != "":
	case r.IsOftenInterrupted():
		return "its channel closes in run after run, as when this job or one beside it crashes the worker"
	case r.Outcome == jobs.Rejected:
		return "the worker has rejected the job; its log may say why"
	case r.Outcome == jobs.Requeued && r.Cause == "":
		return "the worker has requeued the job; its log may say why"
	}
	return reason
}

// sidecarReason says what the sidecar has seen of a failure. It is empty if only the worker knows the cause.
func sidecarReason(r journal.Row) string {
	what := jobs.RetryCause(r.Cause).Text()
	switch {
	case r.Cause == jobs.GivenUp:
		what = "the sidecar has rejected the job"
	case r.Cause == jobs.Cancelled:
		what = "an operator has cancelled the job"
	case r.WriteLock.TargetID != "":
		what = "a write for " + r.WriteLock.TargetID + " was refused"
	case r.Outcome == jobs.ResultLost:
		what = "a write was refused"
	}
	return joinNonEmpty(": ", what, r.Refusal)
}

// brokerReason says why RabbitMQ has closed the channel of a run. It is empty if RabbitMQ has not done so.
func brokerReason(r journal.Row) string {
	if r.CloseReason == "" {
		return ""
	}
	return "RabbitMQ has closed the channel: " + r.CloseReason
}

// joinNonEmpty joins the texts that are not empty.
func joinNonEmpty(separator string, texts ...string) string {
	texts = slices.DeleteFunc(texts, func(text string) bool { return text == "" })
	return strings.Join(texts, separator)
}

// attempt writes a row of the journal, and its reason in a line of its own. about are further cells.
func (t table) attempt(indent string, r journal.Row, about ...string) {
	cells := []string{r.At.String(), OutcomeText(r), cmp.Or(r.Lock.TargetID, "no key")}
	cells = append(cells, about...)
	if r.InHandMS > 0 {
		cells = append(cells, "after "+display.Duration(r.InHandMS))
	}
	if r.Times > 1 {
		cells = append(cells, fmt.Sprintf("%d times since %s", r.Times, r.First))
	}
	t.row(indent + strings.Join(cells, "  "))
	if reason := Reason(r); reason != "" {
		t.row(indent + "    " + reason)
	}
}

// attempts writes rows of the journal with their jobs and sidecars.
func (t table) attempts(indent string, rows []journal.Row) {
	for _, r := range rows {
		sidecar := Who{Host: r.Host, PID: r.PID}
		t.attempt(indent, r, cmp.Or(r.Job(), "no job"), sidecar.String())
	}
}

// Print writes a summary of the rows, and then the rows.
func (f Failures) Print(w io.Writer) error {
	t := newTable(w)
	if len(f.Rows) == 0 {
		t.row("no failed run was found")
		return t.end(f.Notes)
	}
	t.summary(f.Rows)
	t.row()
	t.attempts("", f.Rows)
	return t.end(f.Notes)
}
