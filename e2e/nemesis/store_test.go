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
	{no: 4, name: "lease store stands still", store: true, brief: true, do: func(c *campaign, r *rand.Rand, _ *sidecarSlot) string {
		return stopped(c.ownStore().Cmd.Process.Pid, between(r, 300*time.Millisecond, nemesisTTL))
	}},
	{no: 5, name: "lease store is killed and starts on its AOF", store: true, brief: true, do: restartFault("always")},
	{no: 15, name: "lease store is killed while it syncs every second", store: true, do: restartFault("everysec")},
	{no: 15, name: "lease store is killed while it keeps no AOF", store: true, do: func(c *campaign, r *rand.Rand, _ *sidecarSlot) string {
		if c.ownStore().Try("CONFIG", "SET", "appendonly", "no") != nil {
			return ""
		}
		sleep(between(r, 500*time.Millisecond, 2*time.Second))
		return c.loseStoreData(heals, func(s *harness.DedicatedStore) string { s.Restart(); return "it started on what it had before" })
	}},
	{no: 15, name: "lease store loses the end of its AOF", store: true, do: func(c *campaign, r *rand.Rand, _ *sidecarSlot) string {
		return c.loseStoreData(mayClose, func(s *harness.DedicatedStore) string {
			s.Kill()
			defer s.Start()
			n, err := truncate(s, 1+r.Int64N(64<<10))
			if err != nil {
				return ""
			}
			return fmt.Sprintf("the last %d bytes were cut off", n)
		})
	}},
	{no: 11, name: "clock of the lease store is an hour ahead", store: true, do: storeClockFault(3600, 0)},
	{no: 11, name: "clock of the lease store is an hour back", store: true, do: storeClockFault(-3600, 0)},
	{no: 11, name: "clock of the lease store is a TTL ahead", store: true, do: storeClockFault(int64(nemesisTTL/time.Second), 0)},
	{no: 11, name: "clock of the lease store is a TTL back", store: true, do: storeClockFault(-int64(nemesisTTL/time.Second), 0)},
	{no: 11, name: "clock of the lease store jumps to and fro", store: true, do: storeClockFault(int64(nemesisTTL/time.Second), 50*time.Millisecond)},
	{no: 11, name: "clock of the lease store stands still", store: true, do: func(c *campaign, r *rand.Rand, _ *sidecarSlot) string {
		second := time.Now().Unix()
		c.clock(fmt.Sprint("=", second), clockShown{Stands: second * 1000})
		defer c.clock("0", clockShown{})
		d := between(r, time.Second, 2*nemesisTTL)
		sleep(d)
		return c.awaitStoreClock(fmt.Sprintf("it showed one second for %v", d.Round(time.Millisecond)), func(at, _ time.Time) bool { return at.Unix() == second })
	}},
	{no: 16, name: "failover to a replica that lags", store: true, do: func(c *campaign, _ *rand.Rand, _ *sidecarSlot) string {
		replication := leasetest.NewLink(c.t, c.ownStore().Addr)
		replica := c.replica(replication)
		retryForEvidence(20*time.Millisecond, func() string {
			return map[string]string{"up": "it is in step"}[storeStat(replica, "master_link_status")]
		})
		replication.SetDown(true)
		if !c.commits() {
			return ""
		}
		return c.promoteReplica(heals, replica, "the replica had not heard of the last leases")
	}},
	{no: 16, name: "failover to a replica that was never in step", store: true, do: func(c *campaign, _ *rand.Rand, _ *sidecarSlot) string {
		replication := leasetest.NewLink(c.t, c.ownStore().Addr)
		replication.SetDown(true)
		return c.promoteReplica(closes, c.replica(replication), "the replica was empty")
	}},
	{no: 17, name: "lease store is flushed", store: true, brief: true, do: func(c *campaign, _ *rand.Rand, _ *sidecarSlot) string {
		return c.loseStoreData(closes, func(s *harness.DedicatedStore) string {
			if s.Try("FLUSHALL") != nil {
				return ""
			}
			return "FLUSHALL was done"
		})
	}},
	{no: 17, name: "scripts of the lease store are forgotten", store: true, brief: true, do: func(c *campaign, _ *rand.Rand, _ *sidecarSlot) string {
		if c.ownStore().Try("SCRIPT", "FLUSH") != nil {
			return ""
		}
		return "SCRIPT FLUSH was done"
	}},
	{no: 17, name: "a counter is deleted by hand", store: true, do: deleteKeysFault("fence")},
	{no: 17, name: "everything of a lock is deleted by hand", store: true, do: deleteKeysFault("fence", "lease", "hist", "done", "doneq", "logq", "logm", "loge", "claim", "tried")},
	{no: 17, name: "rights at the lease store are taken away", store: true, do: func(c *campaign, r *rand.Rand, _ *sidecarSlot) string {
		s := c.ownStore()
		if s.Try("ACL", "SETUSER", "fencerider", "-eval", "-evalsha") != nil {
			return ""
		}
		defer retryUntilSuccess(s, "ACL", "SETUSER", "fencerider", "+eval", "+evalsha")
		sleep(between(r, 500*time.Millisecond, nemesisTTL))
		text, _ := s.DoString("ACL", "DRYRUN", "fencerider", "EVALSHA", "x", "0")
		if !strings.Contains(text, "no permissions") {
			return ""
		}
		return text
	}},
	{no: 18, name: "memory of the lease store is full", store: true, brief: true, do: func(c *campaign, r *rand.Rand, _ *sidecarSlot) string {
		s := c.ownStore()
		retryUntilSuccess(s, "CONFIG", "SET", "maxmemory", "1mb")
		defer retryUntilSuccess(s, "CONFIG", "SET", "maxmemory", "0")
		sleep(between(r, 500*time.Millisecond, nemesisTTL))
		return refusedWith(s, "OOM")
	}},
	{no: 18, name: "lease store evicts what has a TTL", store: true, do: func(c *campaign, r *rand.Rand, _ *sidecarSlot) string {
		shown := func(s *harness.DedicatedStore) string {
			retryUntilSuccess(s, "CONFIG", "SET", "maxmemory-policy", "volatile-ttl")
			retryUntilSuccess(s, "CONFIG", "SET", "maxmemory", "1mb")
			// The next command makes the server evict every key that it may evict.
			_ = s.Try("SET", "one-more", "x")
			retryUntilSuccess(s, "CONFIG", "SET", "maxmemory", "0")
			n := storeStat(s, "evicted_keys")
			if n == "" || n == "0" {
				return ""
			}
			return n + " keys were evicted"
		}
		return c.loseStoreData(mayClose, shown, func() {
			// The server may evict keys again for a while.
			sleep(between(r, 500*time.Millisecond, nemesisTTL))
			retryUntilSuccess(c.ownStore(), "CONFIG", "SET", "maxmemory-policy", "noeviction")
		})
	}},
	{no: 19, name: "lease store waits for another's script", store: true, do: func(c *campaign, _ *rand.Rand, _ *sidecarSlot) string {
		s := c.ownStore()
		// The script runs for one second of CPU time. On a busy machine, that can outlast the client's
		// timeout, and the next fault would find the server still blocked.
		defer retryUntilSuccess(s, "PING")
		var busy sync.WaitGroup
		busy.Go(func() { _ = s.Try("EVAL", "local e = os.clock() + 1 while os.clock() < e do end", "0") })
		defer busy.Wait()
		sleep(100 * time.Millisecond)
		start := time.Now()
		_ = s.Try("PING")
		if d := time.Since(start); d > 300*time.Millisecond {
			return fmt.Sprintf("a PING took %v", d.Round(time.Millisecond))
		}
		return ""
	}},
	{no: 19, name: "lease store is BUSY with another's script", store: true, brief: true, do: func(c *campaign, r *rand.Rand, _ *sidecarSlot) string {
		s := c.ownStore()
		retryUntilSuccess(s, "CONFIG", "SET", "busy-reply-threshold", "50")
		defer retryUntilSuccess(s, "CONFIG", "SET", "busy-reply-threshold", "5000")
		var busy sync.WaitGroup
		busy.Go(func() { _ = s.Try("EVAL", "while true do end", "0") })
		defer busy.Wait()
		defer retryForEvidence(20*time.Millisecond, func() string {
			_ = s.Try("SCRIPT", "KILL")
			if s.Try("PING") != nil {
				return ""
			}
			return "it is idle"
		})
		how := refusedWith(s, "BUSY")
		sleep(between(r, 300*time.Millisecond, nemesisTTL))
		return how
	}},
	{no: 20, name: "disk of the lease store is full", store: true, do: func(c *campaign, r *rand.Rand, _ *sidecarSlot) string {
		s := c.ownStore()
		// A server with appendfsync=always exits when its disk is full.
		retryUntilSuccess(s, "CONFIG", "SET", "appendfsync", "everysec")
		harness.LimitFileSize(c.t, s.Cmd.Process.Pid, 1)
		how := refusedWith(s, "MISCONF")
		sleep(between(r, 300*time.Millisecond, nemesisTTL))
		harness.LimitFileSize(c.t, s.Cmd.Process.Pid, 1<<40)
		return retryForEvidence(50*time.Millisecond, func() string {
			if s.Try("SET", "one-more", "x") != nil {
				return ""
			}
			retryUntilSuccess(s, "CONFIG", "SET", "appendfsync", "always")
			return how
		})
	}},
	{no: 26, name: "lease store is restored from a backup", store: true, do: func(c *campaign, _ *rand.Rand, _ *sidecarSlot) string {
		release := c.quiesce()
		backup := c.ownStore().Backup()
		release()
		if !c.commits() {
			return ""
		}
		return c.loseStoreData(heals, func(s *harness.DedicatedStore) string { s.Restore(backup); return "later leases had committed" })
	}},
}

// refusedWith waits until the server refuses a write with an error of the given class.
func refusedWith(s *harness.DedicatedStore, class string) string {
	return retryForEvidence(20*time.Millisecond, func() string {
		if err := s.Try("SET", "one-more", "x"); err != nil && strings.HasPrefix(err.Error(), class) {
			return err.Error()
		}
		return ""
	})
}

// restartFault kills the server and starts it again, under the given setting of appendfsync.
func restartFault(fsync string) func(c *campaign, r *rand.Rand, p *sidecarSlot) string {
	return func(c *campaign, r *rand.Rand, _ *sidecarSlot) string {
		s := c.ownStore()
		before := storeStat(s, "run_id")
		retryUntilSuccess(s, "CONFIG", "SET", "appendfsync", fsync)
		sleep(between(r, 100*time.Millisecond, time.Second))
		again := func(s *harness.DedicatedStore) string {
			s.Kill()
			sleep(between(r, 100*time.Millisecond, time.Second))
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
		return c.loseStoreData(heals, again)
	}
}

// storeClockFault sets the server's clock wrong for a while, or makes it jump between wrong and right.
func storeClockFault(seconds int64, every time.Duration) func(c *campaign, r *rand.Rand, p *sidecarSlot) string {
	return func(c *campaign, r *rand.Rand, _ *sidecarSlot) string {
		wrong := func() { c.clock(fmt.Sprint(seconds), clockShown{Ahead: seconds * 1000}) }
		right := func() { c.clock("0", clockShown{}) }
		defer right()
		d := between(r, 500*time.Millisecond, nemesisTTL)
		for until := c.since() + d; every > 0 && c.since() < until; sleep(every) {
			wrong()
			sleep(every)
			right()
		}
		wrong()
		off := time.Duration(seconds) * time.Second
		how := c.awaitStoreClock(fmt.Sprintf("it was %v from the real time for %v", off, d.Round(time.Millisecond)), func(at, sent time.Time) bool {
			return at.Add(-off).After(sent.Add(-time.Second/4)) && at.Add(-off).Before(time.Now().Add(time.Second/4))
		})
		if every == 0 {
			sleep(d)
		}
		return how
	}
}

// awaitStoreClock waits until the lease store's clock shows the expected time, and then returns how.
func (c *campaign) awaitStoreClock(how string, right func(at, sent time.Time) bool) string {
	return retryForEvidence(20*time.Millisecond, func() string {
		sent := time.Now()
		if at, err := c.ownStore().Time(); err != nil || !right(at, sent) {
			return ""
		}
		return how
	})
}

// deleteKeysFault deletes keys of the lock that most workers use.
func deleteKeysFault(parts ...string) func(c *campaign, r *rand.Rand, p *sidecarSlot) string {
	return func(c *campaign, _ *rand.Rand, _ *sidecarSlot) string {
		if !c.commits() {
			return ""
		}
		return c.loseStoreData(closes, func(s *harness.DedicatedStore) string {
			n := int64(0)
			for _, part := range parts {
				gone, err := storeNumber(s, append([]string{"DEL"}, c.w.ValkeyKeys(part, c.identity(sharedTarget))...)...)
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

// quiesce cuts everybody off from the lease store until release is called. When quiet returns, the
// store has finished all earlier requests.
func (c *campaign) quiesce() (release func()) {
	release = c.front.HoldRequests()
	// The server may still have unread requests. It reads one connection after the other, so with
	// its second answer it has read all of them.
	for range 2 {
		_ = c.ownStore().Try("PING")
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

// loseStoreData makes the lease store lose data. Before that it cuts everybody off and reads what the
// store knows of leases. Afterwards it calls then, and recovers a store that has closed, as
// docs/backup-and-recovery.md says. want says whether the store has to close.
func (c *campaign) loseStoreData(want aftermath, how func(s *harness.DedicatedStore) string, then ...func()) string {
	release := c.quiesce()
	defer func() { release() }()
	for try := 0; ; try++ {
		err := c.scan(context.Background())
		if err == nil {
			break
		}
		if try == 3 {
			c.t.Errorf("read the lease store before it forgets: %v", err)
			return ""
		}
		// Damage of an earlier fault may show only now.
		release()
		c.recoverIfClosed()
		release = c.quiesce()
	}
	c.reading.Lock()
	c.forgotten()
	run, logs := storeStat(c.ownStore(), "run_id"), c.commitLogs()
	shown := how(c.ownStore())
	lost := loss{At: c.since(), Real: time.Now().UnixMilli(), Restart: storeStat(c.ownStore(), "run_id") != run}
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
	return shown + c.awaitRecovery(want)
}

// awaitRecovery waits until the lease store closes, and recovers the store. Unless the store has to close,
// it also ends when workers can write again.
func (c *campaign) awaitRecovery(want aftermath) string {
	start := c.since()
	if want == mayClose {
		c.mayBeDamaged.Store(true)
	}
	how := retryForEvidence(50*time.Millisecond, func() string {
		if why := c.recoverIfClosed(); why != "" {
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

// recoverIfClosed recovers the lease store if the store is closed, as an operator would, and returns why it
// was closed. A store may close late: data of one lock can be missing for a long time while work
// goes on under other locks.
func (c *campaign) recoverIfClosed() string {
	why, err := c.closed()
	if err != nil || why == "" {
		return ""
	}
	// Damage of an earlier fault may show while the store keeps no AOF. Such a store refuses its
	// recovery, so the AOF is switched on first.
	_ = c.ownStore().Try("CONFIG", "SET", "appendonly", "yes")
	cmd := c.w.Command(nil, "recover", "--reason", "the nemesis was here", "--json", "--shards", "2")
	if out, err := cmd.Output(); err != nil {
		c.t.Logf("recover: %v\n%s%s", err, out, harness.Stderr(err))
		return ""
	}
	c.recordResponse("lease store was recovered")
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
func (c *campaign) grantedAfter(start time.Duration, key string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	granted := map[string]bool{}
	for _, g := range c.h.Grants {
		granted[g.Lease] = granted[g.Lease] || g.Call > start && (key == "" || g.Target == key)
	}
	return slices.ContainsFunc(c.h.Writes, func(w write) bool { return w.Outcome == acknowledged && granted[w.Lease] })
}

// commits waits until the lock that most workers use was acquired again and has an accepted
// write. If the store forgets this lease, the next acquisition of the lock shows it.
func (c *campaign) commits() bool {
	start := c.since()
	return retryForEvidence(20*time.Millisecond, func() string {
		if !c.grantedAfter(start, sharedTarget) {
			c.recoverIfClosed()
			return ""
		}
		return "it was"
	}) != ""
}

// replica starts a replica of the lease store behind a link.
func (c *campaign) replica(replication *leasetest.Link) *harness.DedicatedStore {
	host, port, _ := strings.Cut(replication.Addr(), ":")
	return storeOfNemesis(c.t, "--replicaof", host+" "+port)
}

// promoteReplica makes a replica the lease store and ends the old server.
func (c *campaign) promoteReplica(want aftermath, replica *harness.DedicatedStore, shown string) string {
	return c.loseStoreData(want, func(old *harness.DedicatedStore) string {
		old.Kill()
		retryUntilSuccess(replica, "REPLICAOF", "NO", "ONE")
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
	c.ownStore().SetClock(text)
	c.mu.Lock()
	defer c.mu.Unlock()
	// Between these two times the clock may have shown either.
	c.h.Clock[len(c.h.Clock)-1].To = time.Now().UnixMilli() + 1
	shown.From, shown.To = from, 1<<60
	c.h.Clock = append(c.h.Clock, shown)
}

// truncate cuts bytes off the end of a stopped server's log, at most half of the file.
func truncate(s *harness.DedicatedStore, n int64) (int64, error) {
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

// retryUntilSuccess repeats a command until it succeeds. The command must be harmless when it runs twice.
func retryUntilSuccess(s *harness.DedicatedStore, args ...string) {
	s.T.Helper()
	if retryForEvidence(50*time.Millisecond, func() string {
		if s.Try(args...) != nil {
			return ""
		}
		return "it is done"
	}) == "" {
		s.T.Errorf("%v does not work", args)
	}
}

// storeNumber runs a command whose answer is a number.
func storeNumber(s *harness.DedicatedStore, args ...string) (int64, error) {
	c, err := s.Client()
	if err != nil {
		return 0, err
	}
	defer c.Close()
	return c.Do(context.Background(), c.B().Arbitrary(args...).Build()).AsInt64()
}

// storeStat returns one value of the server's INFO.
func storeStat(s *harness.DedicatedStore, name string) string {
	text, _ := s.DoString("INFO")
	_, rest, _ := strings.Cut(text, "\n"+name+":")
	value, _, _ := strings.Cut(rest, "\r")
	return value
}
