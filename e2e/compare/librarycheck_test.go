package compare

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// These are the exceptions to the rule for shops. Each names the section of the manual that
// documents it. TestEveryLinkInTheTreeResolves in e2e/manual checks that the sections exist.
const (
	stoppedBehindCommit = "no subtask after an SQL commit (docs/celery.md#subtasks-of-a-stale-attempt)"
	unconfirmedInStall  = "an unconfirmed subtask is lost in a stall (docs/celery.md#publisher-confirms)"
	subtaskOfEachRun    = "one subtask per attempt (docs/celery.md#subtasks-of-a-stale-attempt)"
	sentAgainAfterBreak = "copies after a broken connection (docs/known-limits.md#a-subtask-can-arrive-three-times)"
)

// copiesAfterBreak are those of Celery and of settlement.
const copiesAfterBreak = 2

// sendTime is enough to send a subtask on a busy machine, and less than a lease lasts in an outage.
const sendTime = 15 * time.Second

// check names everything in which a job fares worse through the sidecar, and the exceptions that it has needed.
func (s libraryScenario) check(o order, direct, fenced jobOutcome) (problems, exceptions []string) {
	problemIf := func(found bool, problem string) {
		if found {
			problems = append(problems, problem)
		}
	}
	mayBeLost := o.meetsFault && s.fault.endsLeases
	cancelled := fenced.count(func(r taskAttempt) bool { return r.cancelled })
	problemIf(cancelled > 1 || cancelled > 0 && !mayBeLost, "a healthy run is cancelled")
	problemIf(len(fenced.runs) > len(direct.runs) && !mayBeLost, "a healthy job runs again")

	shippedEarlier := s.commitsItself && o.stopsAt == stepSend
	couldBeStopped := mayBeLost && o.late && !shippedEarlier
	problemIf(couldBeStopped && slices.Contains(fenced.shippedBy, 0), "the stale attempt commits")
	heardBeforeSend := mayBeLost && o.late && o.stopsAt != stepShip
	problemIf(heardBeforeSend && fenced.runs[0].sent, "the stale attempt sends")

	senders := fenced.count(func(r taskAttempt) bool { return !s.usesCelery() || !r.sendBegan.IsZero() })
	copies := fenced.messages - senders
	problemIf(fenced.documents == 0 && direct.documents > 0, "its document is missing")
	problemIf(len(fenced.shippedBy) == 0, "it is not shipped")
	switch {
	case fenced.messages == 0 && mayBeLost && s.stoppedBeforeSend(fenced):
		exceptions = append(exceptions, stoppedBehindCommit)
	case fenced.messages == 0 && s.sentDuringStall(o, fenced):
		exceptions = append(exceptions, unconfirmedInStall)
	case fenced.messages == 0:
		problems = append(problems, "its message is missing")
	case copies > 0 && copies <= copiesAfterBreak && s.sentDuringDisconnect(o, fenced):
		exceptions = append(exceptions, sentAgainAfterBreak)
	case copies > 0:
		problems = append(problems, "a run's message arrives twice")
	case fenced.messages > direct.messages && s.usesCelery():
		exceptions = append(exceptions, subtaskOfEachRun)
	}
	return problems, exceptions
}

// sentDuringStall reports whether a job's only subtask went to a stalled sidecar, without a confirm.
func (s libraryScenario) sentDuringStall(o order, f jobOutcome) bool {
	if !s.usesCelery() || s.confirms || s.fault.kind != sidecarStalls || !o.meetsFault {
		return false
	}
	sentEarlier := !s.commitsItself && o.stopsAt == stepShip
	return !sentEarlier && f.sent() && !f.runs[0].afterFault && !jobOutcome{runs: f.runs[1:]}.sent()
}

// sentDuringDisconnect reports whether a job's first run sent its subtask just as the connections broke.
func (s libraryScenario) sentDuringDisconnect(o order, f jobOutcome) bool {
	if !s.usesCelery() || s.fault.kind != reconnect {
		return false
	}
	wentOnAtOnce := o.stopsAt != "" && !o.late
	sentEarlier := !s.commitsItself && o.stopsAt == stepShip
	return wentOnAtOnce && !sentEarlier && !f.runs[0].sendBegan.IsZero()
}

// stoppedBeforeSend reports whether a run has committed, and then had no chance to send its subtask.
func (s libraryScenario) stoppedBeforeSend(f jobOutcome) bool {
	if !s.commitsItself || len(f.shippedBy) == 0 || f.sent() {
		return false
	}
	r := f.runs[f.shippedBy[0]]
	hadTime := !r.sendBegan.IsZero() && r.ended.Sub(r.sendBegan) > sendTime
	refused := r.failed && s.fault.kind != reconnect
	return !hadTime && !refused || s.fault.kind == sidecarStalls
}

var wholeRun = taskAttempt{finished: true, sent: true, sendBegan: time.Unix(1, 0)}

func TestEachLibraryScenarioDifferenceIsDetected(t *testing.T) {
	whole, skipped, stopped := wholeRun, taskAttempt{finished: true}, taskAttempt{cancelled: true}
	heldUp := taskAttempt{cancelled: true, sendBegan: time.Unix(1, 0), ended: time.Unix(25, 0)}
	with := func(messages, shippedBy int, runs ...taskAttempt) jobOutcome {
		return jobOutcome{runs: runs, documents: 1, messages: messages, shippedBy: []int{shippedBy}}
	}
	healthy, early, late := order{}, order{meetsFault: true}, order{meetsFault: true, stopsAt: stepShip, late: true}
	lateSender := order{meetsFault: true, stopsAt: stepSend, late: true}
	outage := libraryScenario{library: "Celery", fault: libraryFault{kind: storeOutage, endsLeases: true}, commitsItself: true}

	for name, c := range map[string]struct {
		order  order
		fenced jobOutcome
		want   []string
	}{
		"equal fates":                     {healthy, with(1, 0, whole), nil},
		"a stale attempt that is stopped": {late, with(1, 1, stopped, whole), nil},
		"a stale attempt that goes on":    {late, with(1, 0, whole, skipped), []string{"the stale attempt commits"}},
		"a healthy run that is stopped":   {healthy, with(1, 1, stopped, whole), []string{"a healthy run is cancelled", "a healthy job runs again"}},
		"a retry that is stopped":         {late, with(1, 2, stopped, stopped, whole), []string{"a healthy run is cancelled"}},
		"a stop behind the commit":        {early, with(0, 0, stopped, skipped), []string{stoppedBehindCommit}},
		"a dropped subtask":               {early, with(0, 0, whole, skipped), []string{"its message is missing"}},
		"a subtask that is held up":       {early, with(0, 0, heldUp, skipped), []string{"its message is missing"}},
		"a subtask of each run":           {early, with(2, 1, heldUp, whole), []string{subtaskOfEachRun}},
		"a doubled subtask":               {healthy, with(2, 0, whole), []string{"a run's message arrives twice"}},
		"a double beside a skipped run":   {early, with(2, 0, whole, skipped), []string{"a run's message arrives twice"}},
		"a refused subtask":               {early, with(0, 0, taskAttempt{failed: true}, skipped), []string{"its message is missing"}},
		"a subtask after the loss":        {lateSender, with(1, 0, whole, skipped), []string{"the stale attempt sends"}},
		"no work at all":                  {early, jobOutcome{}, []string{"its document is missing", "it is not shipped", "its message is missing"}},
	} {
		problems, exceptions := outage.check(c.order, with(1, 0, whole), c.fenced)

		assert.Equal(t, c.want, append(problems, exceptions...), name)
	}
}

func TestStallExemptsOnlyUnconfirmedSubtaskSentDuringIt(t *testing.T) {
	whole, skipped := wholeRun, taskAttempt{finished: true}
	direct := jobOutcome{runs: []taskAttempt{whole}, documents: 1, messages: 1, shippedBy: []int{0}}
	afterStall := whole
	afterStall.afterFault = true
	const missing = "its message is missing"

	for name, c := range map[string]struct {
		confirms      bool
		stopsAt       step
		first, second taskAttempt
		want          string
	}{
		"sent into the stall":   {false, stepSend, whole, skipped, unconfirmedInStall},
		"confirmed":             {true, stepSend, whole, skipped, missing},
		"sent before the stall": {false, stepShip, whole, skipped, missing},
		"sent by the retry":     {false, stepSend, whole, whole, missing},
		"sent after the stall":  {false, "", afterStall, skipped, missing},
	} {
		stall := libraryScenario{library: "Celery", fault: libraryFault{kind: sidecarStalls, endsLeases: true}, confirms: c.confirms}
		fenced := jobOutcome{runs: []taskAttempt{c.first, c.second}, documents: 1, shippedBy: []int{0}}

		problems, exceptions := stall.check(order{meetsFault: true, stopsAt: c.stopsAt}, direct, fenced)

		assert.Equal(t, []string{c.want}, append(problems, exceptions...), name)
	}
}

func TestDisconnectAllowsDuplicateOfSubtaskSentDuringIt(t *testing.T) {
	whole, skipped := wholeRun, taskAttempt{finished: true}
	direct := jobOutcome{runs: []taskAttempt{whole}, documents: 1, messages: 1, shippedBy: []int{0}}
	broken := libraryScenario{library: "Celery", fault: libraryFault{kind: reconnect, endsLeases: true}}
	const twice = "a run's message arrives twice"

	for name, c := range map[string]struct {
		stopsAt       step
		first, second taskAttempt
		messages      int
		want          string
	}{
		"sent into the break":       {stepSend, whole, skipped, 3, sentAgainAfterBreak},
		"three copies":              {stepSend, whole, skipped, 4, twice},
		"sent before the break":     {stepShip, whole, skipped, 2, twice},
		"sent by the retry":         {stepSend, skipped, whole, 2, twice},
		"sent by a prefetched task": {"", whole, skipped, 2, twice},
	} {
		fenced := jobOutcome{runs: []taskAttempt{c.first, c.second}, documents: 1, messages: c.messages, shippedBy: []int{0}}

		problems, exceptions := broken.check(order{meetsFault: true, stopsAt: c.stopsAt}, direct, fenced)

		assert.Equal(t, []string{c.want}, append(problems, exceptions...), name)
	}
}
