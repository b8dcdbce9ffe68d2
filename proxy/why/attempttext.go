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

// OutcomeText returns the outcome of a failed attempt as a short label, such as "rejected
// (cancelled)".
func OutcomeText(r journal.Row) string {
	switch {
	case r.Suspects != "" && r.Lock.TargetID != "":
		// The refused write could have come from any of several jobs, so the job in this row may
		// not be at fault.
		return string(r.Outcome) + " (possibly another job's write)"
	case r.Cause != "":
		return string(r.Outcome) + " (" + r.Cause + ")"
	}
	return string(r.Outcome)
}

// Reason explains why an attempt failed, combining what the worker, the sidecar and RabbitMQ
// reported.
func Reason(r journal.Row) string {
	reason := joinNonEmpty("; ", r.Error, sidecarReason(r), brokerReason(r))
	switch {
	case reason != "":
	case r.IsOftenInterrupted():
		return "the channel closed during every attempt; this job or another job on the same worker may be crashing the worker"
	case r.Outcome == jobs.Rejected:
		return "the worker rejected the job; check the worker's log for the reason"
	case r.Outcome == jobs.Retried:
		return "the job asked to be retried, and reported no error"
	case r.Outcome == jobs.Requeued && r.Cause == "":
		return "the worker requeued the job; check the worker's log for the reason"
	}
	return reason
}

// sidecarReason describes a failure from the sidecar's point of view. It returns "" if only the
// worker knows the cause.
func sidecarReason(r journal.Row) string {
	what := jobs.RetryCause(r.Cause).Text()
	switch {
	case r.Cause == jobs.GivenUp, r.Cause == jobs.Unidentified:
		what = "the sidecar rejected the job"
	case r.Cause == jobs.Cancelled:
		what = "an operator cancelled the job"
	case r.WriteLock.TargetID != "":
		what = "a write for " + r.WriteLock.TargetID + " was refused"
	case r.Outcome == jobs.ResultLost:
		what = "a write was refused"
	}
	return joinNonEmpty(": ", what, r.Refusal)
}

// brokerReason explains why RabbitMQ closed an attempt's channel. It returns "" if RabbitMQ didn't
// close the channel.
func brokerReason(r journal.Row) string {
	if r.CloseReason == "" {
		return ""
	}
	return "RabbitMQ closed the channel: " + r.CloseReason
}

// joinNonEmpty joins texts with separator, skipping empty strings.
func joinNonEmpty(separator string, texts ...string) string {
	texts = slices.DeleteFunc(texts, func(text string) bool { return text == "" })
	return strings.Join(texts, separator)
}

// attempt prints a failure journal row, followed by the reason for the failure on a second line.
// The values in about are printed as extra columns.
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

// attempts prints failure journal rows, each with its job and the sidecar that recorded it.
func (t table) attempts(indent string, rows []journal.Row) {
	for _, r := range rows {
		sidecar := Who{Host: r.Host, PID: r.PID}
		t.attempt(indent, r, cmp.Or(DetailText(r.Job()), "no job"), sidecar.String())
	}
}

// Print writes a summary of the failures grouped by cause, followed by the individual rows.
func (f Failures) Print(w io.Writer) error {
	t := newTable(w)
	if len(f.Rows) == 0 {
		t.row("no failed attempts were found")
		return t.end(f.Notes)
	}
	t.summary(f.Rows)
	t.row()
	t.attempts("", f.Rows)
	return t.end(f.Notes)
}
