package outage

import (
	"cmp"
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
)

// downStore fails all reads until one time, and all commits until another.
type downStore struct {
	fence.Gate
	reads, commits time.Time
	err            error
}

func (s downStore) failsUntil(end time.Time) error {
	if time.Now().Before(end) {
		return s.err
	}
	return nil
}

func (s downStore) Begin(context.Context, leaseclient.Ref, []leaseclient.Commit) ([]*fence.Accepted, error) {
	return nil, s.failsUntil(s.commits)
}

func (s downStore) read(context.Context, leaseclient.Identity) (string, error) {
	return "", s.failsUntil(s.reads)
}

func TestHowLongACommitWaits(t *testing.T) {
	const s, down = time.Second, leaseclient.CodeUnavailable
	for name, c := range map[string]struct {
		code                      leaseclient.Code
		noReads, noCommits, waits time.Duration
		noJob, fails              bool
	}{
		"no outage":                {},
		"a short outage":           {code: down, noCommits: 3 * s, waits: 3 * s},
		"lost replies":             {code: leaseclient.CodeOutcomeUnknown, noCommits: 3 * s, waits: 3 * s},
		"a long outage":            {code: down, noReads: 15 * s, noCommits: 15 * s, waits: 10 * s, fails: true},
		"a pause after the outage": {code: down, noReads: 9 * s, noCommits: 15 * s, waits: 15 * s},
		"a pause without an end":   {code: down, noCommits: time.Hour, waits: 20 * s, fails: true},
		"the write of no job":      {code: down, noCommits: 3 * s, noJob: true, fails: true},
		"a refusal":                {code: leaseclient.CodeLost, noCommits: 3 * s, fails: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w, start := New(t.Context(), 10*s), time.Now()
				store := downStore{reads: start.Add(c.noReads), commits: start.Add(c.noCommits), err: &leaseclient.Error{Code: c.code}}
				gate := w.Gate(store, func(leaseclient.Ref) bool { return !c.noJob }, store.read)

				_, err := gate.Begin(t.Context(), leaseclient.Ref{}, nil)

				assert.Equal(t, c.fails, err != nil, "error: %v", err)
				assert.WithinRange(t, time.Now(), start.Add(c.waits), start.Add(c.waits+s))
				assert.Equal(t, c.waits > 0, w.RecentOutage())
				assert.Empty(t, w.Servers())
			})
		})
	}
}

func TestServerIsNamedUntilItsLastWaitEnds(t *testing.T) {
	w := New(t.Context(), time.Second)
	ends := []func(){w.BeginWait("RabbitMQ"), w.BeginWait("RabbitMQ"), w.BeginWait("CouchDB")}

	for i, want := range []string{"CouchDB and RabbitMQ", "CouchDB", ""} {
		ends[i]()

		assert.Equal(t, want, w.Servers())
	}
}

// Two replies of a scriptedStore that are no errors of the store.
const accepts, silent leaseclient.Code = "", "silent"

// scriptedStore gives its replies to commits in order, and repeats the last one.
type scriptedStore struct {
	fence.Gate
	replies []leaseclient.Code
	calls   int
}

func (s *scriptedStore) Begin(ctx context.Context, _ leaseclient.Ref, _ []leaseclient.Commit) ([]*fence.Accepted, error) {
	code := s.replies[min(s.calls, len(s.replies)-1)]
	s.calls++
	if code == accepts {
		return nil, nil
	}
	if code == silent {
		<-ctx.Done()
		code = leaseclient.CodeDeadlineExceeded
	}
	return nil, &leaseclient.Error{Code: code}
}

func TestHowTheWaitOfACommitEnds(t *testing.T) {
	const (
		s             = time.Second
		down, unknown = leaseclient.CodeUnavailable, leaseclient.CodeOutcomeUnknown
		lost, late    = leaseclient.CodeLost, leaseclient.CodeDeadlineExceeded
	)
	type replies = []leaseclient.Code
	for name, c := range map[string]struct {
		replies                         replies
		noReads, deadline, leave, waits time.Duration
		want                            leaseclient.Code
	}{
		"silence gets one write timeout":               {replies: replies{silent}, waits: 10 * s, want: late},
		"the caller's deadline replaces that timeout":  {replies: replies{silent}, deadline: 15 * s, waits: 15 * s, want: late},
		"the error names the outage, not the deadline": {replies: replies{down, silent}, noReads: time.Hour, waits: 10 * s, want: down},
		"an early timeout is reported as it is":        {replies: replies{down, late}, noReads: time.Hour, want: late},
		"a refusal after an outage is final":           {replies: replies{down, lost, accepts}, want: lost},
		"a lost reply leaves the outcome unknown":      {replies: replies{unknown, down}, waits: 20 * s, want: unknown},
		"the second wait outlasts the deadline":        {replies: replies{down, silent, down, accepts}, deadline: 10 * s, waits: 10 * s, want: accepts},
		"the second wait ends when the caller leaves":  {replies: replies{down}, leave: 15 * s, waits: 15 * s, want: down},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				start := time.Now()
				probe := downStore{reads: start.Add(c.noReads), err: &leaseclient.Error{Code: down}}.read
				gate := New(t.Context(), 10*s).Gate(&scriptedStore{replies: c.replies}, func(leaseclient.Ref) bool { return true }, probe)
				ctx, leave := context.WithCancel(t.Context())
				defer time.AfterFunc(cmp.Or(c.leave, time.Hour), leave).Stop()
				if c.deadline > 0 {
					limited, cancel := context.WithTimeout(ctx, c.deadline)
					defer cancel()
					ctx = limited
				}

				_, err := gate.Begin(ctx, leaseclient.Ref{}, nil)

				assert.Equal(t, c.want, leaseclient.CodeOf(err))
				assert.WithinRange(t, time.Now(), start.Add(c.waits), start.Add(c.waits+s))
			})
		})
	}
}

// retryUntilTimeout repeats a call to a store that stays unavailable, and counts the attempts.
func retryUntilTimeout(t *testing.T, w *Waits) (attempts int) {
	err := w.Retry(t.Context(), func() bool { return true }, func(context.Context) error {
		attempts++
		return &leaseclient.Error{Code: leaseclient.CodeUnavailable}
	})
	assert.Equal(t, leaseclient.CodeUnavailable, leaseclient.CodeOf(err))
	return attempts
}

func TestRetriesDoNotFloodTheStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		attempts := retryUntilTimeout(t, New(t.Context(), 10*time.Second))

		assert.Greater(t, attempts, 10)
		assert.Less(t, attempts, 100)
	})
}

func TestOutageIsRecentForTwoWriteTimeouts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := New(t.Context(), 10*time.Second)
		retryUntilTimeout(t, w)

		time.Sleep(9 * time.Second) // virtual time
		assert.True(t, w.RecentOutage())

		time.Sleep(time.Second) // virtual time
		assert.False(t, w.RecentOutage())
	})
}
