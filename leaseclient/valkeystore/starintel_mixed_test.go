package valkeystore

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/valkey-io/valkey-go"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// TestCorruptionAtStarIntelIsRefused: whatever is not whole there keeps the lock closed, is named,
// and stays as it is.
func TestCorruptionAtStarIntelIsRefused(t *testing.T) {
	t.Parallel()
	s := newStarIntelFixture(t)
	for name, tc := range map[string]struct {
		change func(record map[string]any)
		raw    string
		kind   string
		want   string
	}{
		"no time to live":          {kind: "no ttl", want: "it has no time to live"},
		"no JSON":                  {raw: "{", want: "it is no JSON object"},
		"a number":                 {raw: "7", want: "it is no JSON object"},
		"nothing":                  {raw: "", want: "it is no JSON object"},
		"a hash":                   {kind: "hash", want: "wrong type"},
		"another version":          {change: func(r map[string]any) { r["record_version"] = 2 }, want: "unknown record version"},
		"another lock":             {change: func(r map[string]any) { r["lock_key"] = "starintel:target-lease:v1:other" }, want: "another lock key"},
		"no lease id":              {change: func(r map[string]any) { delete(r, "lease_id") }, want: "lease_id is malformed"},
		"a token that is a text":   {change: func(r map[string]any) { r["fencing_token"] = "7" }, want: "fencing_token is not a number"},
		"a broken end":             {change: func(r map[string]any) { r["expires_at"] = 1.5 }, want: "expires_at is not a number"},
		"a terminal state":         {change: func(r map[string]any) { r["state"] = "released" }, want: "not in state active"},
		"a counter that is a text": {kind: "counter", raw: "many", want: "StarIntel's counter: it is no number"},
		"a counter that would go":  {kind: "counter ttl", raw: "7", want: "StarIntel's counter: it would leave the store"},
		"a counter that is a list": {kind: "counter list", want: "StarIntel's counter: it is no number"},
	} {
		id := testIdentity(uniqueKey())
		held := s.acquire(t, id, "one").Lease
		lease, fence := s.star.Keys(id)
		value, err := s.raw(t, "GET", lease).ToString()
		require.NoError(t, err)
		key := lease
		switch {
		case tc.kind == "no ttl":
			s.raw(t, "PERSIST", lease)
		case tc.kind == "hash":
			s.raw(t, "DEL", lease)
			s.raw(t, "HSET", lease, "a", "b")
			s.raw(t, "PEXPIRE", lease, "60000")
		case strings.HasPrefix(tc.kind, "counter"):
			key = fence
			s.release(t, held)
			if s.raw(t, "DEL", fence); tc.kind == "counter list" {
				s.raw(t, "LPUSH", fence, "7")
			} else {
				s.raw(t, "SET", fence, tc.raw)
			}
			if tc.kind == "counter ttl" {
				s.raw(t, "PEXPIRE", fence, "60000")
			}
		default:
			if tc.change != nil {
				var r map[string]any
				require.NoError(t, json.Unmarshal([]byte(value), &r))
				tc.change(r)
				b, err := json.Marshal(r)
				require.NoError(t, err)
				tc.raw = string(b)
			}
			s.raw(t, "SET", lease, tc.raw, "PX", "60000")
		}
		dump := func() string {
			v, err := s.raw(t, "DUMP", key).ToString()
			require.NoError(t, err)
			n, err := s.raw(t, "PEXPIRETIME", key).AsInt64()
			require.NoError(t, err)
			return fmt.Sprint(n, v)
		}
		before := dump()
		refused := func(what string, err error) {
			t.Helper()
			if assert.Equal(t, leaseclient.CodeUnavailable, leaseclient.CodeOf(err), "%s: %s", name, what) {
				if assert.ErrorIs(t, err, ErrCorrupt, "%s: %s", name, what) {
					assert.ErrorContains(t, err, tc.want, "%s: %s", name, what)
					assert.ErrorContains(t, err, "StarIntel", "%s: %s", name, what)
				}
			}
		}
		_, err = s.Acquire(t.Context(), acquireRequest(id, "two"))
		refused("acquire", err)
		if key == lease {
			_, err = s.Renew(t.Context(), renewRequest(held))
			refused("renew", err)
			_, err = s.Begin(t.Context(), beginRequest(held, commit("x")))
			refused("begin", err)
			_, err = s.Release(t.Context(), releaseRequest(held))
			refused("release", err)
			_, err = s.Invalidate(t.Context(), invalidateRequest(held, leaseclient.StateRevoked))
			refused("revoke", err)
		}
		if after := dump(); after != before {
			t.Errorf("%s: the key was changed", name)
		}
		if damaged, err := s.Damaged(t.Context(), 4); err != nil || !strings.Contains(damaged[id.LockKey()], tc.want) {
			t.Errorf("%s: listed as %q: %v", name, damaged[id.LockKey()], err)
		}
		if _, err := s.Preview(t.Context(), 4, id.LockKey(), id, 9); !errors.Is(err, ErrCorrupt) || !strings.Contains(err.Error(), tc.want) {
			t.Errorf("%s: preview of a recovery: %v", name, err)
		}
		// Once somebody has taken it away, the lock is as good as before.
		s.raw(t, "DEL", key)
		if key == lease {
			s.expire(t, held)
		}
		if a := s.acquire(t, id, "two"); a.Lease.Token != held.Token+1 {
			t.Errorf("%s: token %d after %d", name, a.Lease.Token, held.Token)
		}
	}
}

// TestStoresWithAndWithoutStarIntelShareANamespace: sidecars with and without the setting share a
// namespace while it is switched on, one after the other.
func TestStoresWithAndWithoutStarIntelShareANamespace(t *testing.T) {
	t.Parallel()
	s := newStarIntelFixture(t)
	short := func(who string) leaseclient.AcquireRequest {
		r := acquireRequest(testIdentity(uniqueKey()), who)
		r.TTL = 1100 * time.Millisecond
		return r
	}

	// A lease that was acquired without the setting goes on, and is known to StarIntel from its
	// first renewal with the setting on.
	l := s.alone.acquire(t, testIdentity(uniqueKey()), "one").Lease
	s.begin(t, l, "one")
	r, err := s.Renew(t.Context(), renewRequest(l))
	require.NoError(t, err)
	if f := s.starIntelRecord(t, l.Identity); f == nil || f.LeaseID != l.LeaseID || f.ExpiresAt != int64(r.Lease.ExpiresAt) {
		t.Fatalf("StarIntel has %+v", f)
	}
	if n, err := s.star.Counter(t.Context(), l.Identity); err != nil || n != int64(l.Token) {
		t.Errorf("StarIntel's counter is %d: %v", n, err)
	}
	// The store without the setting works on it as before.
	s.alone.begin(t, l, "two")
	_, err = s.alone.Renew(t.Context(), renewRequest(l))
	require.NoError(t, err)
	s.alone.release(t, l)
	// What is left at StarIntel does not keep this side from the lock, and goes by itself.
	if next := s.acquire(t, l.Identity, "two").Lease; next.Token != l.Token+1 || s.starIntelRecord(t, l.Identity).LeaseID != next.LeaseID {
		t.Errorf("the next lease is %+v, StarIntel has %+v", next, s.starIntelRecord(t, l.Identity))
	}

	// Both sides have granted the lock: the renewal ends the lease here.
	l = s.alone.acquire(t, testIdentity(uniqueKey()), "one").Lease
	theirs := s.granted(t, l.Identity, time.Minute)
	s.alone.begin(t, l, "one")
	_, err = s.Renew(t.Context(), renewRequest(l))
	wantCode(t, err, leaseclient.CodeLost)
	if got := s.ended(t, l); got != leaseclient.StateRevoked || s.starIntelRecord(t, l.Identity).LeaseID != theirs.LeaseID {
		t.Errorf("the lease is %s", got)
	}

	// Renewed without the setting alone, a lease runs out at StarIntel. It stands here unless
	// StarIntel has granted the lock since.
	for _, granted := range []bool{false, true} {
		q := short("one")
		a, err := s.Acquire(t.Context(), q)
		require.NoError(t, err)
		leasetest.Eventually(t, "it runs out there", func() bool {
			_, err := s.alone.Renew(t.Context(), renewRequest(a.Lease))
			require.NoError(t, err)
			return s.starIntelRecord(t, q.Identity) == nil
		})
		if granted {
			s.end(t, s.granted(t, q.Identity, time.Minute))
		}
		_, err = s.Begin(t.Context(), beginRequest(a.Lease, commit("x")))
		if granted {
			wantCode(t, err, leaseclient.CodeLost)
			continue
		}
		require.NoError(t, err)
		if _, err := s.Renew(t.Context(), renewRequest(a.Lease)); err != nil || s.starIntelRecord(t, q.Identity) == nil {
			t.Errorf("renewed: %v", err)
		}
	}
}

// TestPlainScriptsContainNoStarIntelCode, so that the setting costs nobody anything who
// does not use it.
func TestPlainScriptsContainNoStarIntelCode(t *testing.T) {
	t.Parallel()
	with, err := starIntelScripts(Options{StarIntelPrefix: leasetest.StarIntelPrefix}, false)
	require.NoError(t, err)
	trace := regexp.MustCompile(`\w+_there\b|STARINTEL|'joint'`)
	touched := 0
	for name, sc := range with {
		if trace.MatchString(sc.linked().source) {
			touched++
		}
		if name == scripts.adoptStarIntel.name {
			continue
		}
		if found := trace.FindString(mustScript(name).linked().source); found != "" {
			t.Errorf("%s has %q", name, found)
		}
	}
	if touched < 5 {
		t.Errorf("only %d scripts know StarIntel's keys with the setting", touched)
	}
}

// TestNoTokenThatStarIntelWouldRound: its scripts write numbers with 14 digits.
func TestNoTokenThatStarIntelWouldRound(t *testing.T) {
	t.Parallel()
	s := newStarIntelFixture(t)
	id := testIdentity(uniqueKey())
	_, fence := s.star.Keys(id)
	s.raw(t, "SET", fence, "99999999999998")
	l := s.acquire(t, id, "one").Lease
	if f := s.starIntelRecord(t, id); l.Token != 99999999999999 || f.Token != 99999999999999 {
		t.Fatalf("token %d, StarIntel has %+v", l.Token, f)
	}
	s.release(t, l)
	_, err := s.Acquire(t.Context(), acquireRequest(id, "one"))
	if leaseclient.CodeOf(err) != leaseclient.CodeUnavailable || !strings.Contains(err.Error(), "StarIntel cannot count") {
		t.Errorf("above that: %v", err)
	}
}

// TestDataLossRollsBackBothServices: what StarIntel grants once more under a token that was
// used already is not adopted.
func TestDataLossRollsBackBothServices(t *testing.T) {
	t.Parallel()
	n := startServer(t)
	connect := func() valkey.Client {
		c, err := valkey.NewClient(valkey.ClientOption{InitAddress: []string{n.addr()}, DisableCache: true, ForceSingleClient: true})
		require.NoError(t, err)
		t.Cleanup(c.Close)
		return c
	}
	admin := connect()
	store := openStore(t, n.url(), func(o *Options) { o.StarIntelPrefix = leasetest.StarIntelPrefix }, withRegistry(t))
	initStore(t, store, 4)
	s := &starIntelFixture{fixture: &fixture{Store: store, admin: admin, ns: store.opts.Namespace}, star: leasetest.StarIntel{Client: admin, Prefix: leasetest.StarIntelPrefix}}
	id, other := testIdentity(uniqueKey()), testIdentity(uniqueKey())
	s.release(t, s.acquire(t, id, "one").Lease)
	held := s.acquire(t, other, "one").Lease
	files, before := filepath.Join(n.dir, "appendonlydir"), filepath.Join(t.TempDir(), "before")
	require.NoError(t, os.CopyFS(before, os.DirFS(files)))
	s.begin(t, s.adopt(t, s.granted(t, id, time.Minute)), "one")

	ageClient(store)
	n.kill()
	require.NoError(t, errors.Join(os.RemoveAll(files), os.CopyFS(files, os.DirFS(before))))
	n.start(t)
	leasetest.Eventually(t, "the server has read its files", func() bool { return n.info(t.Context(), "loading") == "0" })
	s.admin = connect() // a connection to the killed server fails once
	s.star.Client = s.admin
	// A lease of before stands on both sides.
	leasetest.Eventually(t, "the lease is renewed", func() error {
		_, err := s.Renew(t.Context(), renewRequest(held))
		return err
	})
	if f := s.starIntelRecord(t, other); f == nil || f.LeaseID != held.LeaseID {
		t.Errorf("StarIntel has %+v", f)
	}
	if f := s.starIntelRecord(t, id); f != nil {
		t.Fatalf("StarIntel remembers %+v", f)
	}
	again := s.granted(t, id, time.Minute)
	if again.Token != 2 {
		t.Fatalf("StarIntel grants token %d after 1", again.Token)
	}
	if _, err := s.Adopt(t.Context(), envelope(again)); !errors.Is(err, leaseclient.ErrUnadoptable) {
		t.Errorf("a token that was committed with is adopted again: %v", err)
	}
	s.end(t, again)
	s.begin(t, s.adopt(t, s.granted(t, id, time.Minute)), "two")
}

// TestStoreSaysThatItsUserMayNotUseStarIntelsKeys before anything is granted.
func TestStoreSaysThatItsUserMayNotUseStarIntelsKeys(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	o := f.opts
	o.StarIntelPrefix = leasetest.StarIntelPrefix
	s, err := Open(o)
	require.NoError(t, err)
	t.Cleanup(s.Close)
	if err := s.Ready(t.Context()); !errors.Is(err, leaseclient.ErrStarIntelRights) {
		t.Errorf("ready: %v", err)
	}
	_, err = s.Acquire(t.Context(), acquireRequest(testIdentity(uniqueKey()), "one"))
	wantCode(t, err, leaseclient.CodeUnavailable)
}

// TestNoStarIntelOnACluster: no script can reach both sides there.
func TestNoStarIntelOnACluster(t *testing.T) {
	t.Parallel()
	n, cluster := startCluster(t)
	for _, url := range []string{cluster, n.url() + "?addr=127.0.0.1:1"} {
		_, err := Open(Options{URL: url, StarIntelPrefix: leasetest.StarIntelPrefix})
		assert.ErrorIs(t, err, leaseclient.ErrStarIntelCluster, url)
	}
	// One that the URL does not tell of is found out at the first look.
	s := openStore(t, n.url(), func(o *Options) { o.StarIntelPrefix = leasetest.StarIntelPrefix })
	if err := s.Ready(t.Context()); leaseclient.CodeOf(err) != leaseclient.CodeUnavailable || !errors.Is(err, leaseclient.ErrStarIntelCluster) {
		t.Errorf("ready: %v", err)
	}
	if _, err := s.Init(t.Context(), InitOptions{Shards: 1}); !errors.Is(err, leaseclient.ErrStarIntelCluster) {
		t.Errorf("init: %v", err)
	}
	for _, prefix := range []string{"with space", "brace{", "starintel:target-lease:v1:", "quote'", strings.Repeat("a", 129)} {
		if _, err := Open(Options{URL: n.url(), StarIntelPrefix: prefix}); leaseclient.CodeOf(err) != leaseclient.CodeInvalid {
			t.Errorf("prefix %q: %v", prefix, err)
		}
	}
}
