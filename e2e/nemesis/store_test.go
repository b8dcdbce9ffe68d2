package nemesis

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// storeFaults are the faults of the lease store. They happen one at a time.
var storeFaults = []fault{
	{no: 4, name: "lease store stands still", store: true, brief: true, do: func(c *campaign, r *rand.Rand, _ *slot) string {
		return stopped(c.own().Cmd.Process.Pid, between(r, 300*time.Millisecond, nemesisTTL))
	}},
	{no: 5, name: "lease store is killed and starts on its AOF", store: true, brief: true, do: restarts("always")},
	{no: 15, name: "lease store is killed while it syncs every second", store: true, do: restarts("everysec")},
	{no: 15, name: "lease store is killed while it keeps no AOF", store: true, do: func(c *campaign, r *rand.Rand, _ *slot) string {
		if c.own().Ask("CONFIG", "SET", "appendonly", "no") != nil {
			return ""
		}
		rest(between(r, 500*time.Millisecond, 2*time.Second))
		return c.forgets(heals, func(s *harness.OwnStore) string { s.Restart(); return "it started on what it had before" })
	}},
	{no: 15, name: "lease store loses the end of its AOF", store: true, do: func(c *campaign, r *rand.Rand, _ *slot) string {
		return c.forgets(mayClose, func(s *harness.OwnStore) string {
			s.Kill()
			defer s.Start()
			n, err := truncate(s, 1+r.Int64N(64<<10))
			if err != nil {
				return ""
			}
			return fmt.Sprintf("the last %d bytes were cut off", n)
		})
	}},
	{no: 11, name: "clock of the lease store is an hour ahead", store: true, do: clockAt(3600, 0)},
	{no: 11, name: "clock of the lease store is an hour back", store: true, do: clockAt(-3600, 0)},
	{no: 11, name: "clock of the lease store is a TTL ahead", store: true, do: clockAt(int64(nemesisTTL/time.Second), 0)},
	{no: 11, name: "clock of the lease store is a TTL back", store: true, do: clockAt(-int64(nemesisTTL/time.Second), 0)},
	{no: 11, name: "clock of the lease store jumps to and fro", store: true, do: clockAt(int64(nemesisTTL/time.Second), 50*time.Millisecond)},
	{no: 11, name: "clock of the lease store stands still", store: true, do: func(c *campaign, r *rand.Rand, _ *slot) string {
		second := time.Now().Unix()
		c.clock(fmt.Sprint("=", second), clockShown{Stands: second * 1000})
		defer c.clock("0", clockShown{})
		d := between(r, time.Second, 2*nemesisTTL)
		rest(d)
		return c.showed(fmt.Sprintf("it showed one second for %v", d.Round(time.Millisecond)), func(at, _ time.Time) bool { return at.Unix() == second })
	}},
	{no: 16, name: "failover to a replica that lags", store: true, do: func(c *campaign, _ *rand.Rand, _ *slot) string {
		replication := leasetest.NewLink(c.t, c.own().Addr)
		replica := c.replica(replication)
		tries(20*time.Millisecond, func() string {
			return map[string]string{"up": "it is in step"}[storeStat(replica, "master_link_status")]
		})
		replication.Down(true)
		if !c.commits() {
			return ""
		}
		return c.promotes(heals, replica, "the replica had not heard of the last leases")
	}},
	{no: 16, name: "failover to a replica that was never in step", store: true, do: func(c *campaign, _ *rand.Rand, _ *slot) string {
		replication := leasetest.NewLink(c.t, c.own().Addr)
		replication.Down(true)
		return c.promotes(closes, c.replica(replication), "the replica was empty")
	}},
	{no: 17, name: "lease store is flushed", store: true, brief: true, do: func(c *campaign, _ *rand.Rand, _ *slot) string {
		return c.forgets(closes, func(s *harness.OwnStore) string {
			if s.Ask("FLUSHALL") != nil {
				return ""
			}
			return "FLUSHALL was done"
		})
	}},
	{no: 17, name: "scripts of the lease store are forgotten", store: true, brief: true, do: func(c *campaign, _ *rand.Rand, _ *slot) string {
		if c.own().Ask("SCRIPT", "FLUSH") != nil {
			return ""
		}
		return "SCRIPT FLUSH was done"
	}},
	{no: 17, name: "a counter is deleted by hand", store: true, do: deleted("fence")},
	{no: 17, name: "everything of a lock is deleted by hand", store: true, do: deleted("fence", "lease", "hist", "done", "doneq", "logq", "logm", "loge", "claim", "tried")},
	{no: 17, name: "rights at the lease store are taken away", store: true, do: func(c *campaign, r *rand.Rand, _ *slot) string {
		s := c.own()
		if s.Ask("ACL", "SETUSER", "fencerider", "-eval", "-evalsha") != nil {
			return ""
		}
		defer surely(s, "ACL", "SETUSER", "fencerider", "+eval", "+evalsha")
		rest(between(r, 500*time.Millisecond, nemesisTTL))
		text, _ := s.Text("ACL", "DRYRUN", "fencerider", "EVALSHA", "x", "0")
		if !strings.Contains(text, "no permissions") {
			return ""
		}
		return text
	}},
	{no: 18, name: "memory of the lease store is full", store: true, brief: true, do: func(c *campaign, r *rand.Rand, _ *slot) string {
		s := c.own()
		surely(s, "CONFIG", "SET", "maxmemory", "1mb")
		defer surely(s, "CONFIG", "SET", "maxmemory", "0")
		rest(between(r, 500*time.Millisecond, nemesisTTL))
		return refusedWith(s, "OOM")
	}},
	{no: 18, name: "lease store evicts what has a TTL", store: true, do: func(c *campaign, r *rand.Rand, _ *slot) string {
		shown := func(s *harness.OwnStore) string {
			surely(s, "CONFIG", "SET", "maxmemory-policy", "volatile-ttl")
			surely(s, "CONFIG", "SET", "maxmemory", "1mb")
			// The next command makes the server evict every key that it may evict.
			_ = s.Ask("SET", "one-more", "x")
			surely(s, "CONFIG", "SET", "maxmemory", "0")
			n := storeStat(s, "evicted_keys")
			if n == "" || n == "0" {
				return ""
			}
			return n + " keys were evicted"
		}
		return c.forgets(mayClose, shown, func() {
			// The server may evict keys again for a while.
			rest(between(r, 500*time.Millisecond, nemesisTTL))
			surely(c.own(), "CONFIG", "SET", "maxmemory-policy", "noeviction")
		})
	}},
	{no: 19, name: "lease store waits for another's script", store: true, do: func(c *campaign, _ *rand.Rand, _ *slot) string {
		s := c.own()
		var busy sync.WaitGroup
		busy.Go(func() { _ = s.Ask("EVAL", "local e = os.clock() + 1 while os.clock() < e do end", "0") })
		defer busy.Wait()
		rest(100 * time.Millisecond)
		start := time.Now()
		_ = s.Ask("PING")
		if d := time.Since(start); d > 300*time.Millisecond {
			return fmt.Sprintf("a PING took %v", d.Round(time.Millisecond))
		}
		return ""
	}},
	{no: 19, name: "lease store is BUSY with another's script", store: true, brief: true, do: func(c *campaign, r *rand.Rand, _ *slot) string {
		s := c.own()
		surely(s, "CONFIG", "SET", "busy-reply-threshold", "50")
		defer surely(s, "CONFIG", "SET", "busy-reply-threshold", "5000")
		var busy sync.WaitGroup
		busy.Go(func() { _ = s.Ask("EVAL", "while true do end", "0") })
		defer busy.Wait()
		defer tries(20*time.Millisecond, func() string {
			_ = s.Ask("SCRIPT", "KILL")
			if s.Ask("PING") != nil {
				return ""
			}
			return "it is idle"
		})
		how := refusedWith(s, "BUSY")
		rest(between(r, 300*time.Millisecond, nemesisTTL))
		return how
	}},
	{no: 20, name: "disk of the lease store is full", store: true, do: func(c *campaign, r *rand.Rand, _ *slot) string {
		s := c.own()
		// A server with appendfsync=always exits when its disk is full.
		surely(s, "CONFIG", "SET", "appendfsync", "everysec")
		harness.Limit(c.t, s.Cmd.Process.Pid, 1)
		how := refusedWith(s, "MISCONF")
		rest(between(r, 300*time.Millisecond, nemesisTTL))
		harness.Limit(c.t, s.Cmd.Process.Pid, 1<<40)
		return tries(50*time.Millisecond, func() string {
			if s.Ask("SET", "one-more", "x") != nil {
				return ""
			}
			surely(s, "CONFIG", "SET", "appendfsync", "always")
			return how
		})
	}},
	{no: 26, name: "lease store is restored from a backup", store: true, do: func(c *campaign, _ *rand.Rand, _ *slot) string {
		release := c.quiet()
		backup := c.own().Backup()
		release()
		if !c.commits() {
			return ""
		}
		return c.forgets(heals, func(s *harness.OwnStore) string { s.BackTo(backup); return "later leases had committed" })
	}},
}

// refusedWith waits until the server refuses a write with an error of the given class.
func refusedWith(s *harness.OwnStore, class string) string {
	return tries(20*time.Millisecond, func() string {
		if err := s.Ask("SET", "one-more", "x"); err != nil && strings.HasPrefix(err.Error(), class) {
			return err.Error()
		}
		return ""
	})
}

// restarts kills the server and starts it again, under the given setting of appendfsync.
func restarts(fsync string) func(c *campaign, r *rand.Rand, p *slot) string {
	return func(c *campaign, r *rand.Rand, _ *slot) string {
		s := c.own()
		before := storeStat(s, "run_id")
		surely(s, "CONFIG", "SET", "appendfsync", fsync)
		rest(between(r, 100*time.Millisecond, time.Second))
		again := func(s *harness.OwnStore) string {
			s.Kill()
			rest(between(r, 100*time.Millisecond, time.Second))
			s.Start()
			if after := storeStat(s, "run_id"); before == "" || after == before {
				return ""
			}
			return "another run of it answers"
		}
		if fsync == "always" {
			// With appendfsync=always the server loses no acknowledged write.
			return again(s)
		}
		return c.forgets(heals, again)
	}
}

// clockAt sets the server's clock wrong for a while, or makes it jump between wrong and right.
func clockAt(seconds int64, every time.Duration) func(c *campaign, r *rand.Rand, p *slot) string {
	return func(c *campaign, r *rand.Rand, _ *slot) string {
		wrong := func() { c.clock(fmt.Sprint(seconds), clockShown{Ahead: seconds * 1000}) }
		right := func() { c.clock("0", clockShown{}) }
		defer right()
		d := between(r, 500*time.Millisecond, nemesisTTL)
		for until := c.since() + d; every > 0 && c.since() < until; rest(every) {
			wrong()
			rest(every)
			right()
		}
		wrong()
		off := time.Duration(seconds) * time.Second
		how := c.showed(fmt.Sprintf("it was %v from the real time for %v", off, d.Round(time.Millisecond)), func(at, sent time.Time) bool {
			return at.Add(-off).After(sent.Add(-time.Second/4)) && at.Add(-off).Before(time.Now().Add(time.Second/4))
		})
		if every == 0 {
			rest(d)
		}
		return how
	}
}

// showed waits until the lease store's clock shows the expected time, and then returns how.
func (c *campaign) showed(how string, right func(at, sent time.Time) bool) string {
	return tries(20*time.Millisecond, func() string {
		sent := time.Now()
		if at, err := c.own().Time(); err != nil || !right(at, sent) {
			return ""
		}
		return how
	})
}

// deleted deletes keys of the lock that most workers use.
func deleted(parts ...string) func(c *campaign, r *rand.Rand, p *slot) string {
	return func(c *campaign, _ *rand.Rand, _ *slot) string {
		if !c.commits() {
			return ""
		}
		return c.forgets(closes, func(s *harness.OwnStore) string {
			n := int64(0)
			for _, part := range parts {
				gone, err := storeNumber(s, append([]string{"DEL"}, c.w.KeysOf(part, c.identity(sharedTarget))...)...)
				if err != nil {
					return ""
				}
				n += gone
			}
			if n == 0 {
				return ""
			}
			return fmt.Sprintf("%d keys are gone", n)
		})
	}
}

// quiet cuts everybody off from the lease store until release is called. When quiet returns, the
// store has finished all earlier requests.
func (c *campaign) quiet() (release func()) {
	release = c.front.HoldRequests()
	// The server may still have unread requests. It reads one connection after the other, so with
	// its second answer it has read all of them.
	for range 2 {
		_ = c.own().Ask("PING")
	}
	return release
}

// aftermath is what follows a loss in the lease store.
type aftermath int

const (
	// heals: work goes on, and nobody recovers anything.
	heals aftermath = iota
	// mayClose: the loss can damage records, which may show much later.
	mayClose
	// closes: an operator must recover the namespace.
	closes
)

// forgets makes the lease store lose data. Before that it cuts everybody off and reads what the
// store knows of leases. Afterwards it calls then, and recovers a store that has closed, as
// docs/recovery.md says. want says whether the store has to close.
func (c *campaign) forgets(want aftermath, how func(s *harness.OwnStore) string, then ...func()) string {
	release := c.quiet()
	defer func() { release() }()
	for try := 0; ; try++ {
		err := c.look(context.Background())
		if err == nil {
			break
		}
		if try == 3 {
			c.t.Errorf("read the lease store before it forgets: %v", err)
			return ""
		}
		// Damage of an earlier fault may show only now.
		release()
		c.tend()
		release = c.quiet()
	}
	c.reading.Lock()
	c.forgotten()
	run, logs := storeStat(c.own(), "run_id"), c.commitLogs()
	shown := how(c.own())
	lost := loss{At: c.since(), Real: time.Now().UnixMilli(), Restart: storeStat(c.own(), "run_id") != run}
	if lost.Restart {
		lost.Revived = logs.revivedIn(c.commitLogs())
	}
	c.reading.Unlock()
	c.mu.Lock()
	c.h.Losses = append(c.h.Losses, lost)
	c.mu.Unlock()
	release()
	for _, f := range then {
		f()
	}
	if shown == "" {
		return ""
	}
	return shown + c.recovers(want)
}

// recovers waits until the lease store closes, and recovers the store. Unless the store has to close,
// it also ends when workers can write again.
func (c *campaign) recovers(want aftermath) string {
	start := c.since()
	if want == mayClose {
		c.mayBeDamaged.Store(true)
	}
	how := tries(50*time.Millisecond, func() string {
		if why := c.tend(); why != "" {
			// A clock that was ahead damages records, too, but closes nothing.
			if want == heals && !c.mayBeDamaged.Load() && !strings.HasPrefix(why, "damaged") {
				c.t.Errorf("at %v the lease store has not healed by itself: %s", start, why)
			}
			return fmt.Sprintf("; it was closed (%s) and recovered in %v", why, (c.since() - start).Round(time.Millisecond))
		}
		if want != closes && c.grantedAfter(start, "") {
			return "; work went on"
		}
		return ""
	})
	if how == "" {
		c.t.Errorf("at %v the lease store had forgotten, and was not recovered", start)
	}
	return how
}

// tend recovers the lease store if the store is closed, as an operator would, and returns why it
// was closed. A store may close late: data of one lock can be missing for a long time while work
// goes on under other locks.
func (c *campaign) tend() string {
	why, err := c.closed()
	if err != nil || why == "" {
		return ""
	}
	// Damage of an earlier fault may show while the store keeps no AOF. Such a store refuses its
	// recovery, so the AOF is switched on first.
	_ = c.own().Ask("CONFIG", "SET", "appendonly", "yes")
	cmd := c.w.Command(nil, "recover", "--reason", "the nemesis was here", "--json", "--shards", "2")
	if out, err := cmd.Output(); err != nil {
		c.t.Logf("recover: %v\n%s%s", err, out, harness.Stderr(err))
		return ""
	}
	c.answered("lease store was recovered")
	return why
}

// closed returns why the namespace is closed or damaged; empty if it is neither.
func (c *campaign) closed() (string, error) {
	store, err := c.reader()
	if err != nil {
		return "", err
	}
	defer store.Close()
	states, err := store.Survey(context.Background(), 2)
	if err != nil {
		return "", err
	}
	for _, s := range states {
		if s.State != "ready" {
			return strings.TrimSpace(s.State + " " + s.Why), nil
		}
	}
	damaged, err := store.Damaged(context.Background(), 2)
	for _, why := range damaged {
		return "damaged " + why, err
	}
	return "", err
}

// grantedAfter reports whether a worker has written under a lease that was acquired after the
// given time. An empty target means any target.
func (c *campaign) grantedAfter(start time.Duration, target string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	granted := map[string]bool{}
	for _, g := range c.h.Grants {
		granted[g.Lease] = granted[g.Lease] || g.Call > start && (target == "" || g.Target == target)
	}
	return slices.ContainsFunc(c.h.Writes, func(w write) bool { return w.Outcome == acknowledged && granted[w.Lease] })
}

// commits waits until the lock that most workers use was acquired again and has an accepted
// write. If the store forgets this lease, the next acquisition of the lock shows it.
func (c *campaign) commits() bool {
	start := c.since()
	return tries(20*time.Millisecond, func() string {
		if !c.grantedAfter(start, sharedTarget) {
			c.tend()
			return ""
		}
		return "it was"
	}) != ""
}

// replica starts a replica of the lease store behind a link.
func (c *campaign) replica(replication *leasetest.Link) *harness.OwnStore {
	host, port, _ := strings.Cut(replication.Addr(), ":")
	return storeOfNemesis(c.t, "--replicaof", host+" "+port)
}

// promotes makes a replica the lease store and ends the old server.
func (c *campaign) promotes(want aftermath, replica *harness.OwnStore, shown string) string {
	return c.forgets(want, func(old *harness.OwnStore) string {
		old.Kill()
		surely(replica, "REPLICAOF", "NO", "ONE")
		// A later restart must not make the server a replica again.
		at := slices.Index(replica.Args, "--replicaof")
		replica.Args = slices.Delete(replica.Args, at, at+2)
		c.mu.Lock()
		c.store = replica
		c.mu.Unlock()
		c.front.Redirect(replica.Addr)
		c.front.Cut()
		return shown
	})
}

// clock sets the lease store's clock, and records what the clock shows from then on.
func (c *campaign) clock(text string, shown clockShown) {
	from := time.Now().UnixMilli()
	c.own().Shows(text)
	c.mu.Lock()
	defer c.mu.Unlock()
	// Between these two times the clock may have shown either.
	c.h.Clock[len(c.h.Clock)-1].To = time.Now().UnixMilli() + 1
	shown.From, shown.To = from, 1<<60
	c.h.Clock = append(c.h.Clock, shown)
}

// truncate cuts bytes off the end of a stopped server's log, at most half of the file.
func truncate(s *harness.OwnStore, n int64) (int64, error) {
	files, err := filepath.Glob(filepath.Join(s.Dir, "appendonlydir", "*.incr.aof"))
	if err != nil || len(files) == 0 {
		return 0, fmt.Errorf("no log: %w", err)
	}
	// The server writes to the last file.
	file := files[len(files)-1]
	info, err := os.Stat(file)
	if err != nil {
		return 0, err
	}
	n = min(n, info.Size()/2)
	return n, os.Truncate(file, info.Size()-n)
}

// surely repeats a command until it succeeds. The command must be harmless when it runs twice.
func surely(s *harness.OwnStore, args ...string) {
	s.T.Helper()
	if tries(50*time.Millisecond, func() string {
		if s.Ask(args...) != nil {
			return ""
		}
		return "it is done"
	}) == "" {
		s.T.Errorf("%v does not work", args)
	}
}

// storeNumber runs a command whose answer is a number.
func storeNumber(s *harness.OwnStore, args ...string) (int64, error) {
	c, err := s.Client()
	if err != nil {
		return 0, err
	}
	defer c.Close()
	return c.Do(context.Background(), c.B().Arbitrary(args...).Build()).AsInt64()
}

// storeStat returns one value of the server's INFO.
func storeStat(s *harness.OwnStore, name string) string {
	text, _ := s.Text("INFO")
	_, rest, _ := strings.Cut(text, "\n"+name+":")
	value, _, _ := strings.Cut(rest, "\r")
	return value
}
