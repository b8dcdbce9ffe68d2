package alerts

import (
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

var ship, bill = Label{Queue: "q", Kind: "ship"}, Label{Queue: "q", Kind: "bill", MessageID: "7"}

// testBoard is a board whose lock the test holds, except while time passes.
type testBoard struct {
	*Board
	mu     sync.Mutex
	alerts []string
	logs   *observer.ObservedLogs
}

func withBoard(t *testing.T, name string, test func(*testing.T, *testBoard)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			core, logs := observer.New(zap.WarnLevel)
			b := &testBoard{logs: logs}
			b.Board = New(Options{
				OnDropped: func(DroppedResult) {},
				HasJob:    func(JobKey) bool { return false },
				Lock:      &b.mu, RetryTime: time.Minute, Logger: zap.New(core),
				OnPending: func() {}, OnAlert: func(kind string) { b.alerts = append(b.alerts, kind) },
			})
			b.mu.Lock()
			defer b.mu.Unlock()
			defer b.Close()
			test(t, b)
		})
	})
}

func (b *testBoard) pass(d time.Duration) {
	b.mu.Unlock()
	defer b.mu.Lock()
	time.Sleep(d)   // virtual time
	synctest.Wait() // for a timer that is due at the same instant
}

func TestWhenARefusalBecomesADroppedResult(t *testing.T) {
	for story, lost := range map[string]int{
		"refuse at the worker":                               0,
		"refuse at the worker, finish, finish":               1,
		"refuse at the worker, accept, finish":               0,
		"refuse late for good, refuse late for good":         1,
		"refuse late, 40 s":                                  0,
		"refuse late, 40 s, 40 s":                            1,
		"refuse late, 40 s, fail again, 40 s":                0,
		"refuse late, accept, close":                         0,
		"refuse late, accept other content, close":           0,
		"refuse late, next job, accept other content, close": 1,
		"close, refuse late":                                 1,
		"fail again, close":                                  0,
		"refuse late without id, accept another, close":      1,
		"refuse for 1 and 2, finish 1":                       0,
		"refuse for 1 and 2, finish 1, 40 s, 40 s":           1,
		"refuse for 1 and 2, finish 1, finish 2":             1,
		"refuse for 1 and 2, finish 1, accept, finish 2":     0,
		"refuse for 1 and 2, requeue 1, close":               0,
		"refuse for 1 and 2, finish 3, close":                0,
	} {
		withBoard(t, story, func(t *testing.T, b *testBoard) {
			w, final := Write{Key: "k", Document: "db//a", Temporary: true}, Write{Key: "k"}
			noID := Write{Key: "k", Document: "db/", Temporary: true}
			var inHand Refusals
			steps := map[string]func(){
				"refuse at the worker":   func() { inHand.Add(NewLeasedRefusal(final, ship)) },
				"refuse late":            func() { b.AttributeToFinished(w, NewRefusal(w)) },
				"refuse late for good":   func() { b.AttributeToFinished(final, NewRefusal(final)) },
				"refuse for 1 and 2":     func() { b.AttributeToUnleased(NewRefusal(w), 2) },
				"finish":                 func() { b.ReportRefusals(inHand, "q", leaseclient.Identity{}) },
				"requeue 1":              func() { b.EndUnleased(1, 2, false) },
				"finish 1":               func() { b.EndUnleased(1, 2, true) },
				"finish 2":               func() { b.EndUnleased(2, 3, true) },
				"finish 3":               func() { b.EndUnleased(3, 1, true) },
				"refuse late without id": func() { b.AttributeToFinished(noID, NewRefusal(noID)) },
				"accept another":         func() { b.RecordAcceptedWrite("other", noID.Document) },
				"fail again":             func() { b.RecordFailedWrite(w.Key) },
				"accept":                 func() { inHand.Forget(w.Key); b.RecordAcceptedWrite(w.Key, "") },
				"accept other content":   func() { b.RecordAcceptedWrite("other", w.Document) },
				"40 s":                   func() { b.pass(40 * time.Second) },
				"next job":               b.RecordDelivery,
				"close":                  b.Close,
			}

			for step := range strings.SplitSeq(story, ", ") {
				steps[step]()
			}

			assert.Len(t, b.DroppedResults(), lost)
			assert.Len(t, b.alerts, lost)
		})
	}
}

func TestWhatADroppedResultSays(t *testing.T) {
	w := Write{Document: "db//a", TargetID: "a"}
	for _, c := range []struct {
		refusal               *Refusal
		what, authors, target string
	}{
		{NewRefusalOutsideJob(w), "a write to database db for key a was refused outside any job", "", "a"},
		{NewLeasedRefusal(Write{}), "a write was refused", "", ""},
		{NewLeasedRefusal(Write{}, bill), "a write was refused", "q (bill, id 7)", "of the job"},
		{NewUnleasedRefusal(Write{}, "rule", 0, ship, bill), "bill or ship has no rule, so a write was refused", "one of 2 jobs: q (ship) or q (bill, id 7)", ""},
		{NewRefusal(w, slices.Repeat([]Label{{Queue: "q"}}, 7)...),
			"a write to database db for key a was refused", "one of 7 jobs: q or q or q or q or q or others", "a"},
	} {
		withBoard(t, c.what, func(t *testing.T, b *testBoard) {
			b.ReportRefusals(Refusals{{Refusal: c.refusal}}, "q", leaseclient.Identity{TargetID: "of the job"})

			require.Len(t, b.DroppedResults(), 1)
			assert.Equal(t, c.authors, b.DroppedResults()[0].Authors())
			assert.Equal(t, c.target, b.DroppedResults()[0].TargetID)
			assert.Equal(t, c.what, b.logs.All()[0].ContextMap()["what"])
		})
	}
}

func TestSupersededAttemptsRaiseOneAlertAMinute(t *testing.T) {
	for name, c := range map[string]struct {
		runs   []uint64
		pause  time.Duration
		alerts int
	}{
		"four writes of three runs": {[]uint64{1, 2, 3, 3}, 0, 0},
		"five quick runs":           {[]uint64{1, 2, 3, 4, 5}, time.Second, 1},
		"five slow runs":            {[]uint64{1, 2, 3, 4, 5}, time.Minute, 2},
	} {
		withBoard(t, name, func(t *testing.T, b *testBoard) {
			for _, run := range c.runs {
				b.RecordSuperseded(ship, "a", "message", run)
				b.pass(c.pause)
			}

			assert.Len(t, b.alerts, c.alerts)
			assert.Len(t, b.OriginAlerts(), min(c.alerts, 1))
		})
	}
}

func TestAdviceIsLoggedOnceForEachPolicy(t *testing.T) {
	old, current := &policy.Policy{}, &policy.Policy{}
	for name, c := range map[string]struct {
		refusedBy      []*policy.Policy
		logged, listed int
	}{
		"twice":                     {[]*policy.Policy{current, current}, 1, 1},
		"before a reload":           {[]*policy.Policy{old}, 1, 0},
		"before and after a reload": {[]*policy.Policy{old, current}, 2, 1},
	} {
		withBoard(t, name, func(t *testing.T, b *testBoard) {
			for _, p := range c.refusedBy {
				b.Advise(p, policy.Hint{Change: "add a rule"}, Write{})
			}

			assert.Equal(t, c.logged, b.logs.Len())
			assert.Len(t, b.Hints(current), c.listed)
		})
	}
}

func TestWhichRefusalReplacesAnEarlierOne(t *testing.T) {
	for name, c := range map[string]struct {
		first, second      Write
		jobsOfTarget, kept int
	}{
		"equal writes of one job":     {Write{Key: "a"}, Write{Key: "a"}, 1, 1},
		"equal writes among two jobs": {Write{Key: "a"}, Write{Key: "a"}, 2, 2},
		"a retry among two jobs":      {Write{Key: "a", Temporary: true}, Write{Key: "a", Temporary: true}, 2, 1},
		"different writes":            {Write{Key: "a"}, Write{Key: "b"}, 1, 2},
		"writes without keys":         {Write{}, Write{}, 1, 2},
	} {
		var all Refusals

		all.Add(NewUnleasedRefusal(c.first, "rule", c.jobsOfTarget))
		all.Add(NewUnleasedRefusal(c.second, "rule", c.jobsOfTarget))

		assert.Len(t, all, c.kept, name)
	}
}

func TestTwoWritesForAKeyCountOnceForEachOfItsJobs(t *testing.T) {
	for name, jobsOfTarget := range map[string]int{"one job": 1, "two jobs": 2} {
		withBoard(t, name, func(t *testing.T, b *testBoard) {
			b.AttributeToUnleased(NewUnleasedRefusal(Write{Key: "first", TargetID: "a"}, "rule", jobsOfTarget), 2)
			b.AttributeToUnleased(NewUnleasedRefusal(Write{Key: "second", TargetID: "a"}, "rule", jobsOfTarget), 2)

			b.EndUnleased(1, 2, true)
			b.EndUnleased(2, 3, true)

			assert.Len(t, b.DroppedResults(), jobsOfTarget)
		})
	}
}

func TestRefusalIsPendingUntilItsWriteSucceeds(t *testing.T) {
	w := Write{Key: "k", Temporary: true}
	for name, refuse := range map[string]func(*testBoard){
		"of a finished job":        func(b *testBoard) { b.AttributeToFinished(w, NewRefusal(w)) },
		"of a job without a lease": func(b *testBoard) { b.AttributeToUnleased(NewRefusal(w), 1) },
	} {
		withBoard(t, name, func(t *testing.T, b *testBoard) {
			refuse(b)

			assert.True(t, b.RecordAcceptedWrite("other", ""), "pending after another write")
			assert.False(t, b.RecordAcceptedWrite(w.Key, ""), "pending after the retry")
		})
	}
}

func TestWhichKindsADroppedResultNames(t *testing.T) {
	for want, kinds := range map[string][]string{
		"":                                {""},
		"a job of unknown kind or a":      {"a", "", "a"},
		"a or b or c or d or e":           {"e", "d", "c", "b", "a"},
		"a or b or c or d or e or others": {"a", "b", "c", "d", "e", "f"},
	} {
		withBoard(t, want, func(t *testing.T, b *testBoard) {
			var jobs []Label
			for _, kind := range kinds {
				jobs = append(jobs, Label{Queue: "q", Kind: kind})
			}

			b.AttributeToFinished(Write{}, NewRefusal(Write{}, jobs...))

			require.Len(t, b.DroppedResults(), 1)
			assert.Equal(t, want, b.DroppedResults()[0].Kind)
			assert.Equal(t, want != "", b.logs.FilterFieldKey("kind").Len() == 1, "the log has a kind")
		})
	}
}

func TestEachQueueAndKindHasItsOwnOriginAlert(t *testing.T) {
	for name, c := range map[string]struct {
		queue, kind string
		alerts      int
	}{
		"the same again": {ship.Queue, KindSharedLock, 1},
		"another queue":  {"other", KindSharedLock, 2},
		"another kind":   {ship.Queue, KindSuperseded, 2},
	} {
		withBoard(t, name, func(t *testing.T, b *testBoard) {
			b.RaiseOriginAlert(ship, "a", KindSharedLock, "first")

			b.RaiseOriginAlert(Label{Queue: c.queue}, "b", c.kind, "second")

			assert.Len(t, b.alerts, c.alerts)
			assert.Len(t, b.OriginAlerts(), c.alerts)
		})
	}
}
