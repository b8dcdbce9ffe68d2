package crashloop

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/journalstore"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
	"github.com/starintel/fencerider/proxy/journal"
)

// fleet is a journal at the real scripts, in virtual time.
type fleet struct {
	t       *testing.T
	journal *journalstore.Store
	logger  *zap.Logger
	logs    *observer.ObservedLogs
}

func runWithFakeTime(t *testing.T, name string, test func(t *testing.T, f *fleet)) {
	t.Helper()
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			link := leasetest.NewValkey(t).Link(t)
			store, err := valkeystore.Open(valkeystore.Options{URL: "valkey://valkey.invalid:1", Dial: link.Dial, Clock: &leasetest.Clock{}, TrustHistory: true})
			require.NoError(t, err, "open the store")
			t.Cleanup(store.Close)
			_, err = store.Init(t.Context(), valkeystore.InitOptions{Shards: 1})
			require.NoError(t, err, "create the namespace")
			core, logs := observer.New(zap.DebugLevel)
			test(t, &fleet{t: t, journal: journalstore.New(store), logger: zap.New(core), logs: logs})
		})
	})
}

// sidecar has a journal's writer and a watch, which end in the order of a real sidecar.
type sidecar struct {
	*Watch
	writer *journal.Writer
	stop   func()
}

func allVisible(string, leaseclient.Identity) bool { return true }

func (f *fleet) start() *sidecar {
	s := &sidecar{
		Watch: NewWatch(Options{Journal: f.journal, Visible: allVisible, OnAlert: func(string) {}, Logger: f.logger}),
		writer: journal.NewWriter(journal.Options{
			Store:     f.journal,
			Sidecar:   journal.Sidecar{Principal: "me"},
			Scope:     func() leaseclient.Identity { return leaseclient.Identity{} },
			OnDropped: func(int64) {},
			Logger:    f.logger,
		}),
	}
	stopWriter, stopWatch := background(s.writer.Run), background(s.Run)
	s.stop = func() { stopWriter(); stopWatch() }
	f.t.Cleanup(s.stop)
	return s
}

func background(run func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { run(ctx) })
	return func() { cancel(); running.Wait() }
}

// endAttempt records a run of the job of order-7.
func (s *sidecar) endAttempt(outcome jobs.Outcome, cause string) {
	r := jobs.Record{
		Label: jobs.Label{Queue: "jobs"}, Lock: fencetest.Ref("order-7", 0).Identity, Digest: "d1", Cancellable: true,
		Outcome: outcome, Cause: cause, At: time.Now(),
	}
	s.writer.Add(r)
	s.Add(r)
}

func (s *sidecar) crashes(times int) {
	for range times {
		s.endAttempt(jobs.Requeued, jobs.ChannelClosed)
		advanceTime(time.Second)
	}
}

func (f *fleet) alerts() int { return f.logs.FilterField(zap.String("alert", "job_failing")).Len() }

func (f *fleet) find() []journal.Row {
	rows, err := Find(f.t.Context(), f.journal, allVisible, nil)
	require.NoError(f.t, err)
	return rows
}

func advanceTime(d time.Duration) {
	time.Sleep(d) // virtual time
	synctest.Wait()
}

func TestEleventhInterruptedAttemptRaisesAlert(t *testing.T) {
	runWithFakeTime(t, "one sidecar", func(t *testing.T, f *fleet) {
		s, bystander := f.start(), f.start()
		bystander.AddSuspect("other queue", "order-7")
		s.crashes(10)
		advanceTime(suspectTTL)
		assert.Zero(t, f.alerts(), "a rolling deploy of ten")
		assert.Empty(t, f.find())

		s.crashes(1)
		bystander.AddSuspect("other queue", "order-7")
		advanceTime(suspectTTL)

		assert.Equal(t, 1, f.alerts())
		require.Len(t, s.Jobs(), 1)
		assert.Equal(t, 11, s.Jobs()[0].Requeues)
		assert.Empty(t, bystander.Jobs())
		assert.Len(t, f.find(), 1)
	})
	runWithFakeTime(t, "each crash ends its sidecar", func(t *testing.T, f *fleet) {
		for range 11 {
			s := f.start()
			s.endAttempt(jobs.Requeued, jobs.ChannelClosed)
			s.stop()
			advanceTime(time.Second)
		}
		assert.Equal(t, 1, f.alerts(), "at the end of the last sidecar")

		next := f.start()
		next.AddSuspect("jobs", "order-7")
		advanceTime(time.Second)

		assert.Equal(t, 2, f.alerts(), "at the next run")
	})
}

func TestAlertIsRepeatedEveryTenMinutes(t *testing.T) {
	runWithFakeTime(t, "the same job", func(t *testing.T, f *fleet) {
		s := f.start()
		s.crashes(10)
		for range 30 {
			s.crashes(1)
			advanceTime(20 * time.Second)
		}

		assert.Equal(t, 2, f.alerts())
	})
}

func TestCrashLoopEnds(t *testing.T) {
	inCrashLoop := func(f *fleet) *sidecar {
		s := f.start()
		s.crashes(11)
		advanceTime(readInterval)
		require.Len(f.t, s.Jobs(), 1)
		return s
	}
	runWithFakeTime(t, "the job succeeds", func(t *testing.T, f *fleet) {
		s := inCrashLoop(f)

		s.endAttempt(jobs.Acknowledged, "")
		advanceTime(readInterval)

		assert.Empty(t, s.Jobs())
	})
	runWithFakeTime(t, "the job succeeds before the watch has found it", func(t *testing.T, f *fleet) {
		s := f.start()
		s.crashes(10)
		s.endAttempt(jobs.Requeued, jobs.ChannelClosed)
		advanceTime(100 * time.Millisecond)

		s.endAttempt(jobs.Acknowledged, "")
		advanceTime(suspectTTL)

		assert.Empty(t, s.Jobs())
		assert.Zero(t, f.alerts())
	})
	runWithFakeTime(t, "another sidecar rejects the job", func(t *testing.T, f *fleet) {
		s := inCrashLoop(f)

		f.start().endAttempt(jobs.Rejected, jobs.Cancelled)
		advanceTime(suspectTTL)

		assert.Empty(t, s.Jobs())
		assert.Empty(t, f.find())
	})
	runWithFakeTime(t, "no further run comes", func(t *testing.T, f *fleet) {
		s := inCrashLoop(f)

		advanceTime(minQuietPeriod + 2*suspectTTL)

		assert.Empty(t, s.Jobs())
		assert.Empty(t, s.suspectKeys(), "the watch reads no more")
	})
}

func TestSlowCrashLoopStaysActiveBetweenAttempts(t *testing.T) {
	runWithFakeTime(t, "a run every five minutes", func(t *testing.T, f *fleet) {
		s := f.start()
		for range 11 {
			s.crashes(1)
			advanceTime(5 * time.Minute)
		}

		assert.Len(t, f.find(), 1)
	})
}

func TestDeploysThatInterruptEqualMessagesAreNoCrashLoop(t *testing.T) {
	runWithFakeTime(t, "a deploy every hour", func(t *testing.T, f *fleet) {
		s := f.start()
		for range 12 {
			advanceTime(time.Hour)
			s.crashes(1)
			advanceTime(suspectTTL)
		}

		assert.Empty(t, f.find())
		assert.Zero(t, f.alerts())
	})
}

func TestHealthyAttemptCausesNoRead(t *testing.T) {
	w := NewWatch(Options{})

	w.Add(jobs.Record{Outcome: jobs.Acknowledged})

	assert.Empty(t, w.suspectKeys())
}

// addRecord records an attempt of a job from the queue "jobs", and lets a second pass.
func (s *sidecar) addRecord(r jobs.Record) {
	r.Queue, r.At = "jobs", time.Now()
	s.writer.Add(r)
	s.Add(r)
	advanceTime(time.Second)
}

func TestCrashLoopRaisesTheAlertWithAdviceThatFitsItsJob(t *testing.T) {
	const cancelAdvice = "fix the cause of the crash, or stop the job with `fencerider cancel`; see docs/runbook.md"
	order := fencetest.Ref("order-7", 0).Identity
	for name, c := range map[string]struct {
		job    jobs.Record
		advice string
	}{
		"a library reports the error": {jobs.Record{Lock: order, Digest: "d1", Cancellable: true, Error: "KeyError"}, cancelAdvice},
		"no key":                      {jobs.Record{Label: jobs.Label{MessageID: "m1"}, Error: "KeyError"}, KeylessAdvice},
		"neither a key nor an ID":     {jobs.Record{Digest: "d1"}, KeylessAdvice},
	} {
		runWithFakeTime(t, name, func(t *testing.T, f *fleet) {
			s, crash := f.start(), c.job
			crash.Outcome, crash.Cause = jobs.Requeued, jobs.ChannelClosed
			for range 10 {
				s.addRecord(crash)
			}
			advanceTime(suspectTTL)
			assert.Zero(t, f.alerts(), "a rolling deploy of ten workers")

			s.addRecord(crash)
			advanceTime(suspectTTL)
			assert.Equal(t, 1, f.logs.FilterField(zap.String("do", c.advice)).Len())
			assert.Len(t, s.Jobs(), 1)

			rejection := c.job
			rejection.Outcome = jobs.Rejected
			s.addRecord(rejection)
			assert.Empty(t, s.Jobs())
		})
	}
}

func TestKeylessMessagesGetTheirOwnRowsOnlyForInterruptions(t *testing.T) {
	runWithFakeTime(t, "two messages", func(t *testing.T, f *fleet) {
		s := f.start()

		for _, digest := range []string{"d1", "d2"} {
			s.addRecord(jobs.Record{Digest: digest, Outcome: jobs.Requeued, Cause: jobs.ChannelClosed})
			s.addRecord(jobs.Record{Digest: digest, Outcome: jobs.Rejected})
		}
		advanceTime(time.Second)

		for outcome, rows := range map[jobs.Outcome]int{jobs.Requeued: 2, jobs.Rejected: 1} {
			found, err := journal.Read(t.Context(), f.journal, journal.Query{Outcomes: []jobs.Outcome{outcome}, Visible: allVisible, Limit: 10})
			require.NoError(t, err)
			assert.Len(t, found.Rows, rows, outcome)
		}
	})
}

func TestEqualKeylessMessagesThatRanInParallelRaiseNoAlert(t *testing.T) {
	for name, c := range map[string]struct {
		// took is the length of each attempt. One attempt ends each second.
		took   time.Duration
		alerts int
	}{
		"a deploy stops twelve busy workers": {time.Minute, 0},
		"one attempt follows the other":      {time.Second, 1},
	} {
		runWithFakeTime(t, name, func(t *testing.T, f *fleet) {
			s := f.start()

			for range 12 {
				s.addRecord(jobs.Record{Digest: "d1", Outcome: jobs.Requeued, Cause: jobs.ChannelClosed, AtWorker: c.took})
			}
			advanceTime(suspectTTL)

			assert.Equal(t, c.alerts, f.alerts())
		})
	}
}
