// Package condition defines the conditions that describe a sidecar's health, such as "not ready" or
// "stalled". A sidecar computes one ordered list of them (see control.Status.Evaluate), and
// `fencerider status`, `fencerider sidecars` and the status page each format that list.
package condition

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"github.com/starintel/fencerider/proxy/display"
)

// Code identifies a condition. Codes appear in JSON and in stored reports, so they must not change.
type Code string

// The codes of all conditions.
const (
	Ready          Code = "ready"
	ShuttingDown   Code = "shutting_down"
	Passive        Code = "passive"
	Observing      Code = "observing"
	NotReady       Code = "not_ready"
	NoLease        Code = "no_lease"
	NoConsumer     Code = "no_consumer"
	Stalled        Code = "stalled"
	Draining       Code = "draining"
	JobsFailing    Code = "jobs_keep_failing"
	MaxRequeues    Code = "max_requeues"
	DroppedResults Code = "dropped_results"
	BlockedWrites  Code = "blocked_writes"
	Waiting        Code = "waiting"
	StaleAttempt   Code = "stale_attempt"
	FailingNow     Code = "recent_failures"
	NotConsuming   Code = "not_consuming"
	UnleasedJobs   Code = "unleased_jobs"
	PolicyEdited   Code = "policy_edited"
)

// Level says whether a condition still holds, and how urgent it is.
type Level string

// The levels of a condition.
const (
	OK       Level = "ok"
	Warning  Level = "warning"
	Critical Level = "critical"
	// Past marks a count of earlier failures, which remains after their cause has been fixed.
	Past Level = "past"
	// Notice marks a remark that only `fencerider status` prints.
	Notice Level = "notice"
)

// StaleText is the text for a sidecar or key with a stale attempt that may need an operator.
const StaleText = "a stale attempt may still be running"

// Condition is one fact about a sidecar's health.
type Condition struct {
	Code  Code  `json:"code"`
	Level Level `json:"level"`
	// Text is a short phrase. It is stored in the sidecar's report, so it contains no key, which the
	// reader might not be allowed to see, and no age, which would soon be out of date.
	Text string `json:"text"`
	// Detail, if set, is a more specific phrase that `fencerider status` prints instead of Text.
	Detail string `json:"detail,omitempty"`
	// State is the value that the condition implies for the state field of a sidecar's report. It is
	// empty if the sidecar's state can still be "ready".
	State string `json:"-"`
}

// Failing returns the condition for n jobs that fail on every attempt.
func Failing(n int) Condition {
	return Condition{Code: JobsFailing, Level: Critical, Text: display.Count(n, "job keeps failing", "jobs keep failing")}
}

// Rejected returns the condition for n jobs that have exceeded max_requeues.
func Rejected(n int) Condition {
	return Condition{Code: MaxRequeues, Level: Past, Text: "jobs rejected for exceeding max_requeues in the last 24 hours: " + strconv.Itoa(n)}
}

// Dropped returns the condition for n dropped results.
func Dropped(n int) Condition {
	return Condition{Code: DroppedResults, Level: Past, Text: "dropped results: " + strconv.Itoa(n)}
}

// Stale returns the condition for a stale attempt that may need an operator.
func Stale() Condition { return Condition{Code: StaleAttempt, Level: Warning, Text: StaleText} }

// The values of [Condition.State] that are fixed, and the prefixes of the two that aren't. Other
// releases read them.
const (
	StateReady        = "ready"
	StateShuttingDown = "shutting down"
	StatePassive      = "passive"
	StateObserving    = "observing"
	StateNoConsumer   = "no consumer"
	StateNotReady     = "not ready"
	StateLease        = "lease "
)

// OfState returns the condition that a sidecar's state stands for.
func OfState(state string) Condition {
	c := Condition{Level: Warning, Text: state, State: state}
	switch {
	case state == StateReady:
		c.Code, c.Level = Ready, OK
	case state == StateShuttingDown:
		c.Code = ShuttingDown
	case state == StatePassive:
		c.Code = Passive
	case state == StateObserving:
		c.Code, c.Level, c.Text = Observing, Critical, "observing (not protected)"
	case state == StateNoConsumer:
		c.Code = NoConsumer
	case strings.HasPrefix(state, StateLease):
		c.Code, c.Text = NoLease, StateNotReady+": "+state
	default:
		c.Code, c.Level = NotReady, Critical
	}
	return c
}

// List holds a sidecar's conditions in the order in which they are shown. The first condition
// describes the sidecar as a whole.
type List []Condition

// Has reports whether the list contains a condition with the given code.
func (l List) Has(code Code) bool {
	return slices.ContainsFunc(l, func(c Condition) bool { return c.Code == code })
}

// State returns the value for the state field of the sidecar's report.
func (l List) State() string {
	for _, c := range l {
		if c.State != "" {
			return c.State
		}
	}
	return StateReady
}

// Without returns the conditions that have none of the given levels.
func (l List) Without(levels ...Level) List {
	return slices.DeleteFunc(slices.Clone(l), func(c Condition) bool { return slices.Contains(levels, c.Level) })
}

// Brief returns the list without its notices and details, as it is stored in a sidecar's report.
func (l List) Brief() List {
	brief := l.Without(Notice)
	for i := range brief {
		brief[i].Detail = ""
	}
	return brief
}

// Worst returns the most urgent level among the conditions that still hold.
func (l List) Worst() Level {
	for _, level := range []Level{Critical, Warning} {
		if slices.ContainsFunc(l, func(c Condition) bool { return c.Level == level }) {
			return level
		}
	}
	return OK
}

// Join returns the most specific phrase of each condition, with the separator between them.
func (l List) Join(separator string) string {
	phrases := make([]string, len(l))
	for i, c := range l {
		phrases[i] = cmp.Or(c.Detail, c.Text)
	}
	return strings.Join(phrases, separator)
}
