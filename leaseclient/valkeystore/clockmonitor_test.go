package valkeystore

import (
	"errors"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// readings feeds a timekeeper: each answer is on its way for two milliseconds
// and was taken in their middle.
type readings struct {
	k    clockMonitor
	boot time.Duration
	// store is the server's clock.
	store time.Duration
}

// pass lets time pass on both clocks and takes a reading.
func (r *readings) pass(boot, store time.Duration) error {
	r.boot += boot
	r.store += store
	return r.k.observe(leaseclient.StoreTime(r.store.Milliseconds()), r.boot-time.Millisecond, r.boot+time.Millisecond)
}

func TestClockThatRunsSteadilyIsTrusted(t *testing.T) {
	t.Parallel()
	for name, rate := range map[string]float64{"exactly": 1, "slow": 0.9995, "fast": 1.0005} {
		r := readings{boot: time.Hour, store: 1e6 * time.Hour}
		for i := range 10_000 {
			step := time.Duration(1+i%2000) * time.Millisecond
			require.NoError(t, r.pass(step, time.Duration(float64(step)*rate)), "%s, reading %d", name, i)
		}
		// A correction of half a second is normal.
		assert.NoError(t, r.pass(time.Second, 1500*time.Millisecond), name)
		assert.NoError(t, r.pass(time.Second, 700*time.Millisecond), "%s: a correction backwards", name)
	}
}

func TestClockThatJumpsOrStallsIsNotTrusted(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ boot, store time.Duration }{
		"ahead":     {time.Second, 3 * time.Second},
		"far ahead": {time.Second, 24 * time.Hour},
		"back":      {time.Second, -time.Hour},
		"stands":    {2 * time.Second, 0},
		"half":      {20 * time.Second, 10 * time.Second},
	} {
		r := readings{boot: time.Hour, store: 1e6 * time.Hour}
		for range 10 {
			require.NoError(t, r.pass(time.Second, time.Second))
		}
		err := r.pass(c.boot, c.store)
		assert.ErrorIs(t, err, ErrClock, name)
		assert.True(t, r.k.unsteady, "r.k.unsteady is false: %s", name)
		// It must run steadily for a while.
		for range 4 {
			if err := r.pass(time.Second, time.Second); err != nil || !r.k.unsteady {
				t.Fatalf("%s: trusted too early: %v", name, err)
			}
		}
		if err := r.pass(2*time.Second, 2*time.Second); err != nil || r.k.unsteady {
			t.Errorf("%s: not trusted again: %v", name, err)
		}
	}
}

func TestClockThatStandsStillIsNoticedHoweverOftenItIsRead(t *testing.T) {
	t.Parallel()
	r := readings{boot: time.Hour, store: 1e6 * time.Hour}
	for i := range 1000 {
		if err := r.pass(10*time.Millisecond, 0); err != nil {
			if took := time.Duration(i) * 10 * time.Millisecond; took > 2*clockSlack {
				t.Errorf("noticed after %v", took)
			}
			return
		}
	}
	t.Fatal("never noticed")
}

// The server's clock shows whole milliseconds, and a reply can take far less.
func TestQuickRepliesAreNoJumpOfTheClock(t *testing.T) {
	t.Parallel()
	var k clockMonitor
	for boot := time.Hour; boot < time.Hour+10*time.Second; boot += 300 * time.Microsecond {
		require.NoError(t, k.observe(leaseclient.StoreTime(boot.Milliseconds()), boot, boot))
	}
}

func TestSlowRepliesDoNotIndicateAClockJump(t *testing.T) {
	t.Parallel()
	r := readings{boot: time.Hour, store: 1e6 * time.Hour}
	require.NoError(t, r.pass(0, 0))
	// The answer took ten seconds; it was given at their start.
	r.boot += 10 * time.Second
	r.store += 5 * time.Millisecond
	assert.NoError(t, r.k.observe(leaseclient.StoreTime(r.store.Milliseconds()), r.boot-10*time.Second, r.boot))
}

// TestDeadlineIsNeverStretched: the server may have read its clock at the very end of a slow call.
func TestDeadlineIsNeverStretched(t *testing.T) {
	t.Parallel()
	const now = leaseclient.StoreTime(1_000_000)
	s := &Store{opts: Options{Clock: leaseclient.SystemClock()}}
	deadline := time.Now().Add(time.Minute)
	received := s.opts.Clock.Boot()
	require.NoError(t, s.observe(now, received-10*time.Second, received))
	at, err := strconv.ParseInt(s.storeDeadline(deadline), 10, 64)
	if left := leaseclient.StoreTime(at).Sub(now); err != nil || left <= 0 || left > time.Minute {
		t.Errorf("a deadline in one minute is %v after the store's last answer: %v", left, err)
	}
}

// skewedClock is a boot clock that a test moves against the server's.
type skewedClock struct {
	leaseclient.Clock
	skew *time.Duration
}

func (c skewedClock) Boot() time.Duration { return c.Clock.Boot() + *c.skew }

func TestUnsteadyClockClosesTheStoreForGrants(t *testing.T) {
	t.Parallel()
	var skew time.Duration
	var alerts []Alert
	f := newFixture(t, func(o *Options) {
		o.Clock = skewedClock{leaseclient.SystemClock(), &skew}
		o.OnAlert = func(a Alert) { alerts = append(alerts, a) }
	})
	id := testIdentity("a")
	l := f.acquire(t, id, "one").Lease
	gone := f.acquire(t, testIdentity("gone"), "one").Lease
	// The server's clock stands for a minute, as this process sees it.
	skew += time.Minute
	_, err := f.Inspect(t.Context(), leaseclient.InspectRequest{Identity: id, Deadline: soon()})
	require.NoError(t, err, "inspect")
	if len(alerts) != 1 || alerts[0].Kind != AlertClock || !strings.Contains(alerts[0].Err.Error(), "behind") {
		t.Errorf("alerts %+v", alerts)
	}
	for name, do := range map[string]func() error{
		"acquire": func() error { _, err := f.Acquire(t.Context(), acquireRequest(testIdentity("b"), "one")); return err },
		"renew":   func() error { _, err := f.Renew(t.Context(), renewRequest(l)); return err },
		"begin":   func() error { _, err := f.Begin(t.Context(), beginRequest(l, commit("x"))); return err },
		"adopt":   func() error { _, err := f.Adopt(t.Context(), adoptRequest(l)); return err },
		"claim": func() error {
			_, err := f.Claim(t.Context(), leaseclient.ClaimRequest{LockKey: l.LockKey, Mode: leaseclient.ClaimSweep, Claimer: "c", Deadline: soon()})
			return err
		},
	} {
		err := do()
		assert.Equal(t, leaseclient.CodeUnavailable, leaseclient.CodeOf(err), name)
		assert.ErrorIs(t, err, ErrClock, name)
	}
	if f.counter(t, testIdentity("b")) != 0 {
		t.Error("something was granted")
	}
	// What takes away goes on.
	f.release(t, gone)
	_, err = f.Invalidate(t.Context(), invalidateRequest(l, leaseclient.StateRevoked))
	assert.NoError(t, err, "revoke")
	// It opens again by itself once readings have fitted together for a while;
	// the attempts themselves are the readings.
	leasetest.Eventually(t, "the store grants again", func() bool {
		_, err := f.Acquire(t.Context(), acquireRequest(testIdentity("b"), "one"))
		if err != nil {
			require.ErrorIs(t, err, ErrClock)
		}
		return err == nil
	})
}

func TestGrantThatRevealsTheJumpIsUnknown(t *testing.T) {
	t.Parallel()
	var skew time.Duration
	f := newFixture(t, func(o *Options) { o.Clock = skewedClock{leaseclient.SystemClock(), &skew} })
	f.acquire(t, testIdentity("a"), "one")
	skew += time.Minute
	r := acquireRequest(testIdentity("b"), "one")
	_, err := f.Acquire(t.Context(), r)
	require.Equal(t, leaseclient.CodeOutcomeUnknown, leaseclient.CodeOf(err))
	require.ErrorIs(t, err, ErrClock)
}

func TestUnsteadyClockAdoptsNoLeaseOfStarIntel(t *testing.T) {
	t.Parallel()
	var skew time.Duration
	s := newStarIntelFixture(t, func(o *Options) { o.Clock = skewedClock{leaseclient.SystemClock(), &skew} })
	s.acquire(t, testIdentity(uniqueKey()), "one")
	theirs := s.granted(t, testIdentity(uniqueKey()), time.Minute)
	skew += time.Minute
	if _, err := s.Adopt(t.Context(), envelope(theirs)); !errors.Is(err, ErrClock) {
		t.Errorf("adopt: %v", err)
	}
}

// TestFutureTimestampsAreResetToNow moves a lease, its log and a claim an
// hour ahead, as a clock leaves them that is set right afterwards.
func TestFutureTimestampsAreResetToNow(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	id := testIdentity("a")
	l := f.acquire(t, id, "one").Lease
	f.begin(t, l, "1", "2")
	f.age(t, id)
	c := f.claim(t, l, leaseclient.ClaimOwn, "gone", 0, "1")
	require.Len(t, c.Entries, 1, "%+v", c)
	later := func(text string) string {
		n, err := strconv.ParseInt(text, 10, 64)
		require.NoError(t, err)
		return strconv.FormatInt(n+time.Hour.Milliseconds(), 10)
	}
	lease, claim, log := f.key(t, "lease", id), f.key(t, "claim", id), f.key(t, "logm", id)
	for _, name := range []string{"acquired_at", "renewed_at", "expires_at"} {
		f.raw(t, "HSET", lease, name, later(f.hash(t, lease)[name]))
	}
	f.raw(t, "HSET", claim, "until", later(f.hash(t, claim)["until"]))
	f.raw(t, "PEXPIRE", claim, "7200000")
	for cid, meta := range f.hash(t, log) {
		p := strings.SplitN(meta, " ", 13)
		p[3], p[4] = later(p[3]), later(p[4])
		f.raw(t, "HSET", log, cid, strings.Join(p, " "))
	}

	in, err := f.Inspect(t.Context(), leaseclient.InspectRequest{Identity: id, Deadline: time.Now().Add(time.Minute)})
	require.NoError(t, err)
	if left := in.Lease.ExpiresAt.Sub(in.Now); left <= 0 || left > l.TTL() || in.Lease.LeaseID != l.LeaseID || in.Lease.Token != l.Token {
		t.Errorf("%v are left of %+v", left, in.Lease)
	}
	// It is its holder's as before.
	if r, err := f.Renew(t.Context(), renewRequest(l)); assert.NoError(t, err) {
		assert.LessOrEqual(t, r.Lease.ExpiresAt.Sub(r.Lease.RenewedAt), l.TTL(), "%+v", r)
	}
	f.release(t, l)
	c = f.claim(t, l, leaseclient.ClaimSweep, "s", 0)
	if len(c.Entries) != 0 || c.Wait <= 0 || c.Wait > f.opts.Bound {
		t.Errorf("what may still be under way: %+v", c)
	}
	f.age(t, id)
	if c = f.claim(t, l, leaseclient.ClaimSweep, "s", 0); len(c.Entries) != 0 || c.Wait <= 0 || c.Wait > f.opts.ClaimTime {
		t.Errorf("what somebody has claimed: %+v", c)
	}
}
