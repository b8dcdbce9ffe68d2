package valkeystore

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// watch subscribes until the test ends and waits until the subscription stands.
func watch(t *testing.T, s *Store) <-chan leaseclient.Notice {
	t.Helper()
	notices := make(chan leaseclient.Notice, 64)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- s.Watch(ctx, func(n leaseclient.Notice) { notices <- n }) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; !errors.Is(err, context.Canceled) {
			t.Errorf("watch ended with %v", err)
		}
	})
	if n := next(t, notices); !n.Gap {
		t.Fatalf("the first notice is %+v", n)
	}
	return notices
}

// next returns the next notice.
func next(t *testing.T, notices <-chan leaseclient.Notice) leaseclient.Notice {
	t.Helper()
	select {
	case n := <-notices:
		return n
	case <-time.After(20 * time.Second):
		t.Fatal("no notice")
		return leaseclient.Notice{}
	}
}

// receivedNotices returns the notices that were published until now. It publishes a last one by itself, so
// that a missing notice needs no time-out.
func (f *fixture) receivedNotices(t *testing.T, notices <-chan leaseclient.Notice) []leaseclient.Notice {
	t.Helper()
	const last = "lease_000_last"
	f.raw(t, "PUBLISH", f.keys.notices(), "1 released "+testIdentity("last").LockKey()+" "+last+" 1")
	var all []leaseclient.Notice
	for n := next(t, notices); n.LeaseID != last; n = next(t, notices) {
		all = append(all, n)
	}
	return all
}

func TestNoticesIdentifyTheEndedLease(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	notices := watch(t, f.Store)
	want := func(l leaseclient.Lease, state leaseclient.State, forced bool) {
		t.Helper()
		all := f.receivedNotices(t, notices)
		if len(all) != 1 || all[0] != (leaseclient.Notice{LockKey: l.LockKey, LeaseID: l.LeaseID, Token: l.Token, State: state, Forced: forced}) {
			t.Errorf("notices %+v", all)
		}
	}
	id := testIdentity("a")
	l := f.acquire(t, id, "one").Lease
	f.release(t, l)
	want(l, leaseclient.StateReleased, false)
	for _, to := range []leaseclient.State{leaseclient.StateReleased, leaseclient.StateRevoked} {
		l = f.acquire(t, id, "one").Lease
		_, err := f.Invalidate(t.Context(), invalidateRequest(l, to))
		require.NoError(t, err)
		want(l, to, true)
	}
	// Another namespace on the same server is not heard.
	g := newFixture(t)
	g.release(t, g.acquire(t, id, "one").Lease)
	l = f.acquire(t, id, "one").Lease
	f.release(t, l)
	want(l, leaseclient.StateReleased, false)
}

func TestBrokenSubscriptionReconnectsAndReportsAGap(t *testing.T) {
	t.Parallel()
	raw := serverURL(t, "FENCERIDER_TEST_VALKEY_URL")
	link := leasetest.NewLink(t, addrOf(t, raw))
	f := newFixture(t, func(o *Options) { o.URL = strings.Replace(raw, addrOf(t, raw), link.Addr(), 1) })
	notices := watch(t, f.Store)
	for range 3 {
		link.SetDown(true)
		link.SetDown(false)
		if n := next(t, notices); !n.Gap {
			t.Fatalf("after a cut: %+v", n)
		}
	}
	l := f.acquire(t, testIdentity("a"), "one").Lease
	f.release(t, l)
	if n := next(t, notices); n.LeaseID != l.LeaseID {
		t.Errorf("notice %+v", n)
	}
}

func TestWatchEndsWithItsStore(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	done := make(chan error, 1)
	stands := make(chan struct{}, 8)
	go func() { done <- f.Watch(t.Context(), func(leaseclient.Notice) { stands <- struct{}{} }) }()
	<-stands
	f.Close()
	select {
	case err := <-done:
		if err == nil {
			t.Error("no error")
		}
	case <-time.After(20 * time.Second):
		t.Fatal("it goes on")
	}
}

func FuzzParseNotice(f *testing.F) {
	key := testIdentity("a").LockKey()
	f.Add("1 released " + key + " lease_000_a 1")
	f.Add("1 revoke " + key + " lease_000_a 18446744073709551616")
	f.Add("1 expired " + key + " lease_000_a 1")
	f.Add("1 released x lease_000_a 1")
	f.Add("2 x")
	f.Fuzz(func(t *testing.T, text string) {
		n, ok := parseNotice(text)
		if ok && (n.Gap || n.State == "" || !strings.HasPrefix(n.LockKey, leaseclient.LockKeyPrefix)) {
			t.Errorf("%q became %+v", text, n)
		}
	})
}

// TestWatcherEndsWhileTheServerIsBusy: what the server refuses then must not end the
// process.
func TestWatcherEndsWhileTheServerIsBusy(t *testing.T) {
	t.Parallel()
	n := startServer(t, "--busy-reply-threshold", "50")
	s := openStore(t, n.url())
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	stands, ended := make(chan struct{}, 1), make(chan struct{})
	go func() {
		defer close(ended)
		_ = s.Watch(ctx, func(leaseclient.Notice) { stands <- struct{}{} })
	}()
	<-stands
	go n.ask(context.Background(), "EVAL", "while true do end", "0")
	leasetest.Eventually(t, "the server is busy", func() bool {
		err := n.ask(t.Context(), "GET", "x").Error()
		return err != nil && strings.HasPrefix(err.Error(), "BUSY")
	})
	cancel()
	<-ended
	// What was sent before these has been answered.
	for range 20 {
		_ = n.ask(t.Context(), "GET", "x").Error()
	}
	assert.NoError(t, n.ask(t.Context(), "SCRIPT", "KILL").Error())
}
