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
	"github.com/starintel/fencerider/leaseclient/leasetest/bubble"
)

var ship, bill = Label{Queue: "q", Kind: "ship"}, Label{Queue: "q", Kind: "bill", MessageID: "7"}

// watched is a board whose lock the test holds, except while time passes.
type watched struct {
	*Board
	mu     sync.Mutex
	alerts []string
	logs   *observer.ObservedLogs
}

func withBoard(t *testing.T, name string, test func(*testing.T, *watched)) {
	t.Run(name, func(t *testing.T) {
		bubble.Test(t, func(t *testing.T) {
			core, logs := observer.New(zap.WarnLevel)
			b := &watched{logs: logs}
			b.Board = New(Options{
				OnLost: func(LostResult) {},
				HasJob: func(JobKey) bool { return false },
				Lock:   &b.mu, RetryTime: time.Minute, Logger: zap.New(core),
				OnPending: func() {}, OnAlert: func(kind string) { b.alerts = append(b.alerts, kind) },
			})
			b.mu.Lock()
			defer b.mu.Unlock()
			defer b.Close()
			test(t, b)
		})
	})
}

func (b *watched) pass(d time.Duration) {
	b.mu.Unlock()
	defer b.mu.Lock()
	time.Sleep(d)   // virtual time
	synctest.Wait() // for a timer that is due at the same instant
}

func TestWhenARefusalBecomesALostResult(t *testing.T) {
	for story, lost := range map[string]int{
		"refuse in hand":                                     0,
		"refuse in hand, finish, finish":                     1,
		"refuse in hand, accept, finish":                     0,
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
		withBoard(t, story, func(t *testing.T, b *watched) {
			w, final := Write{Key: "k", Document: "db//a", Temporary: true}, Write{Key: "k"}
			noID := Write{Key: "k", Document: "db/", Temporary: true}
			var inHand Refusals
			steps := map[string]func(){
				"refuse in hand":         func() { inHand.Add(OfLeased(final, ship)) },
				"refuse late":            func() { b.ChargeFinished(w, Of(w)) },
				"refuse late for good":   func() { b.ChargeFinished(final, Of(final)) },
				"refuse for 1 and 2":     func() { b.ChargeUnleased(Of(w), 2) },
				"finish":                 func() { b.Finished(inHand, "q", leaseclient.Identity{}) },
				"requeue 1":              func() { b.EndUnleased(1, 2, false) },
				"finish 1":               func() { b.EndUnleased(1, 2, true) },
				"finish 2":               func() { b.EndUnleased(2, 3, true) },
				"finish 3":               func() { b.EndUnleased(3, 1, true) },
				"refuse late without id": func() { b.ChargeFinished(noID, Of(noID)) },
				"accept another":         func() { b.Accepted("other", noID.Document) },
				"fail again":             func() { b.Failed(w.Key) },
				"accept":                 func() { inHand.Forget(w.Key); b.Accepted(w.Key, "") },
				"accept other content":   func() { b.Accepted("other", w.Document) },
				"40 s":                   func() { b.pass(40 * time.Second) },
				"next job":               b.NextJob,
				"close":                  b.Close,
			}

			for step := range strings.SplitSeq(story, ", ") {
				steps[step]()
			}

			assert.Len(t, b.LostResults(), lost)
			assert.Len(t, b.alerts, lost)
		})
	}
}

func TestWhatALostResultSays(t *testing.T) {
	w := Write{Document: "db//a", TargetID: "a"}
	for _, c := range []struct {
		refusal               *Refusal
		what, authors, target string
	}{
		{OfNoJob(w), "a write to db for a was refused outside any job", "", "a"},
		{OfLeased(Write{}), "a write was refused", "", ""},
		{OfLeased(Write{}, bill), "a write was refused", "q (bill, id 7)", "of the job"},
		{OfUnleased(Write{}, "rule", 0, ship, bill), "bill or ship has no rule, so a write was refused", "one of 2 jobs: q (ship) or q (bill, id 7)", ""},
		{Of(w, slices.Repeat([]Label{{Queue: "q"}}, 7)...), "a write to db for a was refused", "one of 7 jobs: q or q or q or q or q or others", "a"},
	} {
		withBoard(t, c.what, func(t *testing.T, b *watched) {
			b.Finished(Refusals{{Refusal: c.refusal}}, "q", leaseclient.Identity{TargetID: "of the job"})

			require.Len(t, b.LostResults(), 1)
			assert.Equal(t, c.authors, b.LostResults()[0].Authors())
			assert.Equal(t, c.target, b.LostResults()[0].TargetID)
			assert.Equal(t, c.what, b.logs.All()[0].ContextMap()["what"])
		})
	}
}

func TestSupersededRunsRaiseOneAlertAMinute(t *testing.T) {
	for name, c := range map[string]struct {
		runs   []uint64
		pause  time.Duration
		alerts int
	}{
		"four writes of three runs": {[]uint64{1, 2, 3, 3}, 0, 0},
		"five quick runs":           {[]uint64{1, 2, 3, 4, 5}, time.Second, 1},
		"five slow runs":            {[]uint64{1, 2, 3, 4, 5}, time.Minute, 2},
	} {
		withBoard(t, name, func(t *testing.T, b *watched) {
			for _, run := range c.runs {
				b.Superseded(ship, "a", "message", run)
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
		withBoard(t, name, func(t *testing.T, b *watched) {
			for _, p := range c.refusedBy {
				b.Advise(p, policy.Hint{Line: "add a rule"}, Write{})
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

		all.Add(OfUnleased(c.first, "rule", c.jobsOfTarget))
		all.Add(OfUnleased(c.second, "rule", c.jobsOfTarget))

		assert.Len(t, all, c.kept, name)
	}
}

func TestTwoWritesForATargetCountOnceForEachOfItsJobs(t *testing.T) {
	for name, jobsOfTarget := range map[string]int{"one job": 1, "two jobs": 2} {
		withBoard(t, name, func(t *testing.T, b *watched) {
			b.ChargeUnleased(OfUnleased(Write{Key: "first", TargetID: "a"}, "rule", jobsOfTarget), 2)
			b.ChargeUnleased(OfUnleased(Write{Key: "second", TargetID: "a"}, "rule", jobsOfTarget), 2)

			b.EndUnleased(1, 2, true)
			b.EndUnleased(2, 3, true)

			assert.Len(t, b.LostResults(), jobsOfTarget)
		})
	}
}

func TestRefusalIsPendingUntilItsWriteSucceeds(t *testing.T) {
	w := Write{Key: "k", Temporary: true}
	for name, refuse := range map[string]func(*watched){
		"of a finished job":        func(b *watched) { b.ChargeFinished(w, Of(w)) },
		"of a job without a lease": func(b *watched) { b.ChargeUnleased(Of(w), 1) },
	} {
		withBoard(t, name, func(t *testing.T, b *watched) {
			refuse(b)

			assert.True(t, b.Accepted("other", ""), "pending after another write")
			assert.False(t, b.Accepted(w.Key, ""), "pending after the retry")
		})
	}
}

func TestWhichKindsALostResultNames(t *testing.T) {
	for want, kinds := range map[string][]string{
		"":                                {""},
		"a job without a kind or a":       {"a", "", "a"},
		"a or b or c or d or e":           {"e", "d", "c", "b", "a"},
		"a or b or c or d or e or others": {"a", "b", "c", "d", "e", "f"},
	} {
		withBoard(t, want, func(t *testing.T, b *watched) {
			var jobs []Label
			for _, kind := range kinds {
				jobs = append(jobs, Label{Queue: "q", Kind: kind})
			}

			b.ChargeFinished(Write{}, Of(Write{}, jobs...))

			require.Len(t, b.LostResults(), 1)
			assert.Equal(t, want, b.LostResults()[0].Kind)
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
		withBoard(t, name, func(t *testing.T, b *watched) {
			b.AlertOfOrigin(ship, "a", KindSharedLock, "first")

			b.AlertOfOrigin(Label{Queue: c.queue}, "b", c.kind, "second")

			assert.Len(t, b.alerts, c.alerts)
			assert.Len(t, b.OriginAlerts(), c.alerts)
		})
	}
}
