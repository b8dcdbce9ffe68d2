package e2e

import (
	"fmt"
	"net/http"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// replicaOf starts a lease store as a replica of the server at host.
func replicaOf(t testing.TB, host string) *harness.DedicatedStore {
	t.Helper()
	h, p, _ := strings.Cut(host, ":")
	return harness.NewStore(t, "--replicaof", h+" "+p, "--repl-diskless-sync-delay", "0")
}

// TestPromotedStaleReplicaNeverCommitsAlongsideOldPrimary cuts the replication and
// promotes the replica. A holder at the old primary and a successor at the new one write at the
// same time, and only one of them may succeed.
func TestPromotedStaleReplicaNeverCommitsAlongsideOldPrimary(t *testing.T) {
	t.Parallel()
	primary := harness.NewStore(t, "--repl-diskless-sync-delay", "0")
	cut := leasetest.NewLink(t, primary.Addr)
	replica := replicaOf(t, cut.Addr())
	leasetest.Eventually(t, "the replica is there", func() bool {
		return primary.Try("WAIT", "1", "100") == nil && storeLogContains(primary, "connected_slaves:1")
	})
	w := primary.World("FENCERIDER_VALKEY_MIN_REPLICAS=1")
	a := w.StartWithLease("guarded", "target")
	events := a.Events()

	var mu sync.Mutex
	accepted, refused := 0, 0
	writing := harness.NewGroup(t)
	stop := make(chan struct{})
	writing.Go(func() {
		for i := 0; writing.Ctx.Err() == nil; i++ {
			select {
			case <-stop:
				return
			default:
			}
			r, err := a.Put(fmt.Sprint("a-", i), `{"by":"a"}`)
			mu.Lock()
			if err == nil && r.Code == http.StatusCreated {
				accepted++
			} else {
				refused++
			}
			mu.Unlock()
		}
	})
	counts := func() (int, int) { mu.Lock(); defer mu.Unlock(); return accepted, refused }
	leasetest.Eventually(t, "the holder writes", func() bool { n, _ := counts(); return n > 20 })

	cut.SetDown(true)
	replica.Do("REPLICAOF", "NO", "ONE")
	second := replicaOf(t, replica.Addr)
	defer second.Kill()
	// On a busy machine, the first grant after a failover can take longer than the tests' short TTL,
	// and the lease has then expired when it arrives.
	b := w.StartWithLease("guarded", "target", "FENCERIDER_VALKEY_URL="+replica.URL().String(), "FENCERIDER_LEASE_TTL=30s")
	for i := range 20 {
		leasetest.Eventually(t, "the successor writes", func() bool {
			r, err := b.Put(fmt.Sprint("b-", i), `{"by":"b"}`)
			return err == nil && r.Code == http.StatusCreated
		})
	}

	_, before := counts()
	if before == 0 {
		t.Error("the old primary has refused nothing yet")
	}

	// The connection is back, and the old primary becomes a replica.
	h, p, _ := strings.Cut(replica.Addr, ":")
	primary.Do("REPLICAOF", h, p)
	leasetest.Eventually(t, "the old holder hears of it", func() bool {
		select {
		case e := <-events:
			return e["event"] == "lease_lost"
		default:
			return false
		}
	})
	close(stop)
	writing.Wait()

	cs := w.Changes()
	v := harness.OutOfOrderChanges(cs)
	assert.Empty(t, v, "%s %v", strings.Join(v, "\n"), cs)
	holders := map[string]bool{}
	for _, c := range cs {
		holders[c.By] = true
	}
	if !holders["a"] || !holders["b"] {
		t.Errorf("not both have written: %v", holders)
	}
}

// storeLogContains reports whether INFO of the server contains a line.
func storeLogContains(s *harness.DedicatedStore, line string) bool {
	c, err := s.Client()
	if err != nil {
		return false
	}
	defer c.Close()
	text, err := c.Do(s.T.Context(), c.B().Info().Build()).ToString()
	return err == nil && strings.Contains(text, line+"\r\n")
}

// TestStoreFailures makes a lease store fail in several ways. Writes are refused meanwhile, the
// lease stays, and the sidecar recovers by itself.
func TestStoreFailures(t *testing.T) {
	t.Parallel()
	trouble := map[string]struct {
		args  []string
		wrap  string
		begin func(t *testing.T, s *harness.DedicatedStore)
		end   func(t *testing.T, s *harness.DedicatedStore)
	}{
		"memory is full": {
			begin: func(_ *testing.T, s *harness.DedicatedStore) { s.Do("CONFIG", "SET", "maxmemory", "1mb") },
			end:   func(_ *testing.T, s *harness.DedicatedStore) { s.Do("CONFIG", "SET", "maxmemory", "0") },
		},
		"a script of another client holds it": {
			args: []string{"--busy-reply-threshold", "100"},
			begin: func(t *testing.T, s *harness.DedicatedStore) {
				go func() { _ = s.Try("EVAL", "while true do end", "0") }()
				storeAnswers(s, t, "BUSY")
			},
			end: func(_ *testing.T, s *harness.DedicatedStore) { s.Do("SCRIPT", "KILL") },
		},
		"its disk is full": {
			args: []string{"--appendfsync", "everysec", "--auto-aof-rewrite-percentage", "0"},
			wrap: "trap '' XFSZ;",
			begin: func(t *testing.T, s *harness.DedicatedStore) {
				harness.LimitFileSize(t, s.Cmd.Process.Pid, 1)
				storeAnswers(s, t, "MISCONF", "SET", "x", "y")
			},
			end: func(t *testing.T, s *harness.DedicatedStore) { harness.LimitFileSize(t, s.Cmd.Process.Pid, 1<<40) },
		},
		"its user has lost a right": {
			begin: func(_ *testing.T, s *harness.DedicatedStore) { s.Do("ACL", "SETUSER", "sidecar", "-evalsha", "-eval") },
			end:   func(_ *testing.T, s *harness.DedicatedStore) { s.Do("ACL", "SETUSER", "sidecar", "+evalsha", "+eval") },
		},
		"it is stopped": {
			begin: func(_ *testing.T, s *harness.DedicatedStore) { _ = s.Cmd.Process.Signal(syscall.SIGSTOP) },
			end:   func(_ *testing.T, s *harness.DedicatedStore) { _ = s.Cmd.Process.Signal(syscall.SIGCONT) },
		},
	}

	for name, tc := range trouble {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			own := harness.PrepareStore(t, tc.args...)
			own.Wrap = tc.wrap
			own.Start()
			own.Do("ACL", "SETUSER", "sidecar", "on", "nopass", "~*", "&*", "+@all")
			w := own.World()
			s := w.StartWithLease("guarded", "target", "FENCERIDER_LEASE_TTL=2m", "FENCERIDER_VALKEY_URL=valkey://sidecar:x@"+own.Addr)
			k := s.Worker()
			s.MustPut("one", `{}`)
			k.MustPublish("m1")

			tc.begin(t, own)
			a, err := s.Put("two", `{}`)
			code := a.Header.Get("Fencerider-Code")
			if assert.NoError(t, err, "%+v", a) {
				assert.Equal(t, http.StatusServiceUnavailable, a.Code, "%+v", a)
				if code != "lease_backend_unavailable" {
					assert.Equal(t, "lease_outcome_unknown", code, "%+v", a)
				}
			}
			w.Direct(http.MethodGet, "/two", "", http.StatusNotFound)

			tc.end(t, own)
			harness.WaitUntilWritable(s, "three")
			leasetest.Eventually(t, "it is ready", func() bool { ok, _ := s.Readiness(); return ok })
			s.Worker().MustPublish("m2")
			if got := w.DocumentToken("three"); got != 1 {
				t.Errorf("token %d: the lease was lost for it", got)
			}
			ms := w.DrainQueue()
			assert.GreaterOrEqual(t, len(ms), 2, harness.Bodies(ms))
			w.Direct(http.MethodGet, "/two", "", http.StatusNotFound)
		})
	}
}

// storeAnswers waits until the server answers a command with an error of the given class, such as BUSY.
func storeAnswers(s *harness.DedicatedStore, t *testing.T, class string, command ...string) {
	t.Helper()
	if len(command) == 0 {
		command = []string{"GET", "x"}
	}
	leasetest.Eventually(t, "the lease store says "+class, func() bool {
		err := s.Try(command...)
		return err != nil && strings.HasPrefix(err.Error(), class)
	})
}

// TestStoreClockJumpsOrStops changes the lease store's clock. The sidecar must
// accept no write by such a clock, no lease may last longer, and the sidecar recovers by itself.
func TestStoreClockJumpsOrStops(t *testing.T) {
	t.Parallel()
	for name, set := range map[string]func() string{
		"an hour ahead": func() string { return "3600" }, "an hour back": func() string { return "-3600" },
		"frozen": func() string { return fmt.Sprint("=", time.Now().Unix()) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			own := harness.PrepareStore(t)
			own.EnableFakeClock()
			own.Start()
			w := own.World()
			s := w.StartWithLease("guarded", "target", "FENCERIDER_LEASE_TTL=20s", "FENCERIDER_LEASE_ON_LOSS=reacquire")
			events := s.Events()
			harness.WaitForEvent(t, events, "snapshot")
			s.MustPut("one", `{}`)

			own.SetClock(set())
			// A clock that was set ahead has ended the lease. In the other cases the lease is still
			// held, and nobody else may write.
			other := w.Start("guarded", "FENCERIDER_LEASE_TARGET_ID=target")
			leasetest.Eventually(t, "the clock is seen", func() bool {
				if a, err := other.Put("stolen", `{}`); err == nil && a.Code == http.StatusCreated && name != "an hour ahead" {
					t.Fatal("somebody else has written under a clock that is wrong")
				}
				return strings.Contains(s.Logs(), `"alert":"clock"`) || strings.Contains(other.Logs(), `"alert":"clock"`)
			})
			other.Signal(syscall.SIGKILL)

			own.SetClock("0")
			harness.WaitUntilWritable(s, "two")
			leasetest.Eventually(t, "it is ready", func() bool { ok, _ := s.Readiness(); return ok })
			v := harness.OutOfOrderChanges(w.Changes())
			assert.Empty(t, v, strings.Join(v, "\n"))
		})
	}
}

// TestClockThatWasAheadLeavesNothingBehind kills a sidecar while the store's clock is an hour
// ahead, and corrects the clock. The sidecar's lease must not last an hour, and its accepted writes
// must be finished as soon as others.
func TestClockThatWasAheadLeavesNothingBehind(t *testing.T) {
	t.Parallel()
	own := harness.PrepareStore(t)
	own.EnableFakeClock()
	own.Start()
	w := own.World()

	own.SetClock("3600")
	for _, name := range []string{"taken-over", "left-alone"} {
		s := w.StartWithLease("guarded", name)
		s.ArmFailpoint("couch.after-begin")
		gone := make(chan struct{})
		go func() { defer close(gone); _, _ = s.Put(name, `{}`) }()
		s.WaitForFailpoint("couch.after-begin")
		s.Signal(syscall.SIGKILL)
		<-s.Exited
		<-gone
	}

	own.SetClock("0")
	s := w.StartWithLease("guarded", "taken-over")
	w.Direct(http.MethodGet, "/taken-over", "", http.StatusOK)
	s.MustPut("after", `{}`)
	if got := w.DocumentToken("after"); got != 2 {
		t.Errorf("token %d", got)
	}

	// Nobody acquires the other lock, so the sweeper must finish its accepted write.
	leasetest.Eventually(t, "everything accepted is settled", func() bool { return !w.HasUnsettledCommits() })
	w.Direct(http.MethodGet, "/left-alone", "", http.StatusOK)
	s.Stop()
}
