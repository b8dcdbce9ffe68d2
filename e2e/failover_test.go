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
func replicaOf(t testing.TB, host string) *harness.OwnStore {
	t.Helper()
	h, p, _ := strings.Cut(host, ":")
	return harness.NewStore(t, "--replicaof", h+" "+p, "--repl-diskless-sync-delay", "0")
}

// TestPromotedReplicaWithoutTheLastGrantsNeverCommitsBesideTheOldPrimary cuts the replication and
// promotes the replica. A holder at the old primary and a successor at the new one write at the
// same time, and only one of them may succeed.
func TestPromotedReplicaWithoutTheLastGrantsNeverCommitsBesideTheOldPrimary(t *testing.T) {
	t.Parallel()
	primary := harness.NewStore(t, "--repl-diskless-sync-delay", "0")
	cut := leasetest.NewLink(t, primary.Addr)
	replica := replicaOf(t, cut.Addr())
	leasetest.Eventually(t, "the replica is there", func() bool { return primary.Ask("WAIT", "1", "100") == nil && storeSays(primary, "connected_slaves:1") })
	w := primary.World("FENCERIDER_VALKEY_MIN_REPLICAS=1")
	a := w.Holding("guarded", "target")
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

	cut.Down(true)
	replica.Do("REPLICAOF", "NO", "ONE")
	second := replicaOf(t, replica.Addr)
	defer second.Kill()
	b := w.Holding("guarded", "target", "FENCERIDER_VALKEY_URL="+replica.URL().String())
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
	v := harness.Disorder(cs)
	assert.Empty(t, v, "%s %v", strings.Join(v, "\n"), cs)
	holders := map[string]bool{}
	for _, c := range cs {
		holders[c.By] = true
	}
	if !holders["a"] || !holders["b"] {
		t.Errorf("not both have written: %v", holders)
	}
}

// storeSays reports whether INFO of the server contains a line.
func storeSays(s *harness.OwnStore, line string) bool {
	c, err := s.Client()
	if err != nil {
		return false
	}
	defer c.Close()
	text, err := c.Do(s.T.Context(), c.B().Info().Build()).ToString()
	return err == nil && strings.Contains(text, line+"\r\n")
}

// TestTroubleAtTheStore makes a lease store fail in several ways. Writes are refused meanwhile, the
// lease stays, and the sidecar recovers by itself.
func TestTroubleAtTheStore(t *testing.T) {
	t.Parallel()
	trouble := map[string]struct {
		args  []string
		wrap  string
		begin func(t *testing.T, s *harness.OwnStore)
		end   func(t *testing.T, s *harness.OwnStore)
	}{
		"memory is full": {
			begin: func(_ *testing.T, s *harness.OwnStore) { s.Do("CONFIG", "SET", "maxmemory", "1mb") },
			end:   func(_ *testing.T, s *harness.OwnStore) { s.Do("CONFIG", "SET", "maxmemory", "0") },
		},
		"a script of another client holds it": {
			args: []string{"--busy-reply-threshold", "100"},
			begin: func(t *testing.T, s *harness.OwnStore) {
				go func() { _ = s.Ask("EVAL", "while true do end", "0") }()
				storeAnswers(s, t, "BUSY")
			},
			end: func(_ *testing.T, s *harness.OwnStore) { s.Do("SCRIPT", "KILL") },
		},
		"its disk is full": {
			args: []string{"--appendfsync", "everysec", "--auto-aof-rewrite-percentage", "0"},
			wrap: "trap '' XFSZ;",
			begin: func(t *testing.T, s *harness.OwnStore) {
				harness.Limit(t, s.Cmd.Process.Pid, 1)
				storeAnswers(s, t, "MISCONF", "SET", "x", "y")
			},
			end: func(t *testing.T, s *harness.OwnStore) { harness.Limit(t, s.Cmd.Process.Pid, 1<<40) },
		},
		"its user has lost a right": {
			begin: func(_ *testing.T, s *harness.OwnStore) { s.Do("ACL", "SETUSER", "sidecar", "-evalsha", "-eval") },
			end:   func(_ *testing.T, s *harness.OwnStore) { s.Do("ACL", "SETUSER", "sidecar", "+evalsha", "+eval") },
		},
		"it is stopped": {
			begin: func(_ *testing.T, s *harness.OwnStore) { _ = s.Cmd.Process.Signal(syscall.SIGSTOP) },
			end:   func(_ *testing.T, s *harness.OwnStore) { _ = s.Cmd.Process.Signal(syscall.SIGCONT) },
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
			s := w.Holding("guarded", "target", "FENCERIDER_LEASE_TTL=2m", "FENCERIDER_VALKEY_URL=valkey://sidecar:x@"+own.Addr)
			k := s.Worker()
			s.Wrote("one", `{}`)
			k.Confirmed("m1")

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
			writesAgain(s, "three")
			leasetest.Eventually(t, "it is ready", func() bool { ok, _ := s.Readiness(); return ok })
			s.Worker().Confirmed("m2")
			if got := w.Stamp("three"); got != 1 {
				t.Errorf("token %d: the lease was lost for it", got)
			}
			ms := w.Received()
			assert.GreaterOrEqual(t, len(ms), 2, harness.Bodies(ms))
			w.Direct(http.MethodGet, "/two", "", http.StatusNotFound)
		})
	}
}

// storeAnswers waits until the server answers a command with an error of the given class, such as BUSY.
func storeAnswers(s *harness.OwnStore, t *testing.T, class string, command ...string) {
	t.Helper()
	if len(command) == 0 {
		command = []string{"GET", "x"}
	}
	leasetest.Eventually(t, "the lease store says "+class, func() bool {
		err := s.Ask(command...)
		return err != nil && strings.HasPrefix(err.Error(), class)
	})
}

// TestClockOfTheStoreThatIsSetOrStandsStill changes the lease store's clock. The sidecar must
// accept no write by such a clock, no lease may last longer, and the sidecar recovers by itself.
func TestClockOfTheStoreThatIsSetOrStandsStill(t *testing.T) {
	t.Parallel()
	for name, set := range map[string]func() string{
		"an hour ahead": func() string { return "3600" }, "an hour back": func() string { return "-3600" },
		"frozen": func() string { return fmt.Sprint("=", time.Now().Unix()) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			own := harness.PrepareStore(t)
			own.Settable()
			own.Start()
			w := own.World()
			s := w.Holding("guarded", "target", "FENCERIDER_LEASE_TTL=20s", "FENCERIDER_LEASE_ON_LOSS=reacquire")
			events := s.Events()
			harness.Until(t, events, "snapshot")
			s.Wrote("one", `{}`)

			own.Shows(set())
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

			own.Shows("0")
			writesAgain(s, "two")
			leasetest.Eventually(t, "it is ready", func() bool { ok, _ := s.Readiness(); return ok })
			v := harness.Disorder(w.Changes())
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
	own.Settable()
	own.Start()
	w := own.World()

	own.Shows("3600")
	for _, name := range []string{"taken-over", "left-alone"} {
		s := w.Holding("guarded", name)
		s.Arm("couch.after-begin")
		gone := make(chan struct{})
		go func() { defer close(gone); _, _ = s.Put(name, `{}`) }()
		s.Hit("couch.after-begin")
		s.Signal(syscall.SIGKILL)
		<-s.Exited
		<-gone
	}

	own.Shows("0")
	s := w.Holding("guarded", "taken-over")
	w.Direct(http.MethodGet, "/taken-over", "", http.StatusOK)
	s.Wrote("after", `{}`)
	if got := w.Stamp("after"); got != 2 {
		t.Errorf("token %d", got)
	}

	// Nobody acquires the other lock, so the sweeper must finish its accepted write.
	leasetest.Eventually(t, "everything accepted is settled", func() bool { return !w.Unsettled() })
	w.Direct(http.MethodGet, "/left-alone", "", http.StatusOK)
	s.Stop()
}
