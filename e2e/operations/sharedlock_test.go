package operations

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/retry"
)

// TestWorkUnderALeaseOfStarIntel: a worker has its sidecar adopt the lease that came with its
// target. Its writes carry that lease's token, the sidecar keeps the lease alive in both places,
// and when StarIntel takes it away the worker is told and its writes are refused.
func TestWorkUnderALeaseOfStarIntel(t *testing.T) {
	t.Parallel()
	w := harness.NewSharedLockWorld(t, "guarded")
	s := w.Start("guarded", w.Setting)
	s.WaitReady()
	id := w.Identity("one")
	// The command that adopts the lease is done before it expires.
	const ttl = 10 * time.Second
	l := w.Grant(id, ttl)
	adopt := fmt.Sprintf(`{"target_id":%q,"lease_id":%q,"fencing_token":%d,"execution_id":%q}`, id.TargetID, l.LeaseID, l.Token, l.ExecutionID)
	if r := s.Control("/v1/leases/adopt-starintel", strings.Replace(adopt, l.LeaseID, "01KOTHER", 1)); r.Code != http.StatusConflict {
		t.Errorf("another lease id: %+v", r)
	}
	events := s.Events()
	out, err := w.Command([]string{"FENCERIDER_CONTROL_SOCKET=" + filepath.Join(s.Dir, "s", "control.sock")},
		"lease", "adopt", l.LeaseID, "--token", fmt.Sprint(l.Token), "--target", id.TargetID).CombinedOutput()
	if err != nil || !strings.Contains(string(out), l.LeaseID) {
		t.Fatalf("adopt: %v\n%s", err, out)
	}
	if e := harness.WaitForEvent(t, events, "lease_acquired"); fmt.Sprint(e["lease"].(map[string]any)["lease_id"]) != l.LeaseID {
		t.Errorf("event %v", e)
	}
	k := s.Worker()
	// For longer than StarIntel gave it.
	for i, end := 0, time.UnixMilli(l.ExpiresAt).Add(time.Second); time.Now().Before(end); i++ {
		k.MustPublish(fmt.Sprint("message ", i))
		retry.Sleep(t.Context(), 200*time.Millisecond)
	}
	if f := w.StarIntelHolder(id); f == nil || f.LeaseID != l.LeaseID || f.ExpiresAt <= l.ExpiresAt || f.PrincipalID != "prn_star" {
		t.Fatalf("StarIntel has %+v", f)
	}
	for _, m := range w.DrainQueue() {
		if harness.Token(m) != l.Token || m.Headers["x-fence-lease-id"] != l.LeaseID {
			t.Fatalf("%s has the stamp %v", m.Body, m.Headers)
		}
	}
	w.EndLease(w.StarIntelHolder(id))
	waitForLeaseEndEvent(t, events, ttl)
	if !k.PublishFails("late") {
		t.Error("a write under StarIntel's former lease was accepted")
	}

	// The worker gives such a lease back in both places, and a sidecar that ends leaves it.
	for _, release := range []bool{true, false} {
		id := w.Identity(fmt.Sprint("release-", release))
		l := w.Grant(id, time.Minute)
		if r := s.Control("/v1/leases/adopt-starintel", fmt.Sprintf(`{"target_id":%q,"lease_id":%q,"fencing_token":%d}`, id.TargetID, l.LeaseID, l.Token)); r.Code != http.StatusOK {
			t.Fatalf("adopt: %+v", r)
		}
		if release {
			if r := s.Control("/v1/leases/release", fmt.Sprintf(`{"lease_id":%q}`, l.LeaseID)); r.Code != http.StatusOK {
				t.Errorf("release: %+v", r)
			}
		} else {
			s.Stop()
		}
		if f := w.StarIntelHolder(id); (f == nil) != release {
			t.Errorf("released %v: StarIntel has %+v", release, f)
		}
	}
}

// TestWorkerIsNotifiedOfLeaseRevokedAtStarIntel to a worker that writes nothing meanwhile, within a third of
// the lease's TTL.
func TestWorkerIsNotifiedOfLeaseRevokedAtStarIntel(t *testing.T) {
	t.Parallel()
	w := harness.NewSharedLockWorld(t, "guarded")
	s := w.Start("guarded", w.Setting)
	s.WaitReady()
	events := s.Events()
	id := w.Identity("one")
	// Two thirds of the TTL are left for the delays of a busy machine.
	const ttl = 10 * time.Second
	if r := s.Control("/v1/leases/acquire", fmt.Sprintf(`{"target_id":%q,"ttl_ms":%d}`, id.TargetID, ttl.Milliseconds())); r.Code != http.StatusOK {
		t.Fatalf("acquire: %+v", r)
	}
	harness.WaitForEvent(t, events, "lease_acquired")
	w.EndLease(w.StarIntelHolder(id))
	waitForLeaseEndEvent(t, events, ttl)
}

// waitForLeaseEndEvent waits until a worker is told that its lease is over, which takes a third of the TTL. Whether
// it hears of a loss depends on which answer of the store is first: that to the renewal, or the notice.
func waitForLeaseEndEvent(t testing.TB, events <-chan map[string]any, ttl time.Duration) {
	t.Helper()
	start := time.Now()
	limit := time.After(30 * time.Second)
	for {
		select {
		case e := <-events:
			if e["event"] != "lease_lost" && e["event"] != "lease_released" {
				continue
			}
			// The rest is for a busy machine.
			if took := time.Since(start); took > ttl {
				t.Errorf("the worker was told after %v", took)
			}
			return
		case <-limit:
			t.Fatal("the worker was not told")
		}
	}
}

// TestSharedLockIsEnabledSidecarBySidecar has sidecars of a release, and of this version without
// and with the setting, take turns on one target beside StarIntel. Nobody of them breaks, no
// token is given out twice among them, and those with the setting never have the target while
// StarIntel has it.
func TestSharedLockIsEnabledSidecarBySidecar(t *testing.T) {
	t.Parallel()
	for _, release := range harness.SupportedReleases(t) {
		t.Run(release, func(t *testing.T) {
			t.Parallel()
			w := harness.NewSharedLockWorld(t, release)
			id := w.Identity("one")
			sidecars := map[string]*harness.Sidecar{
				"released": w.Start(release), "without": w.Start(harness.Current().Build), "with": w.Start(harness.Current().Build, w.Setting), "too": w.Start(harness.Current().Build, w.Setting),
			}
			for _, s := range sidecars {
				s.WaitReady()
			}
			var mu sync.Mutex
			tokens, count := map[int64]string{}, map[string]int{}
			note := func(who string, token int64) {
				mu.Lock()
				defer mu.Unlock()
				if other, twice := tokens[token]; twice && who != "StarIntel" && other != "StarIntel" {
					t.Errorf("token %d was given to %s and %s", token, other, who)
				}
				tokens[token] = who
				count[who]++
			}
			// Everybody goes on until each one has had the target five times.
			end := time.Now().Add(3 * time.Minute)
			enough := func() bool {
				mu.Lock()
				defer mu.Unlock()
				return len(tokens) >= 100 && len(count) == 5 && slices.Min(slices.Collect(maps.Values(count))) >= 5
			}
			var work sync.WaitGroup
			for who, s := range sidecars {
				work.Go(func() {
					for !enough() && !t.Failed() && time.Now().Before(end) {
						r := s.Control("/v1/leases/acquire", fmt.Sprintf(`{"target_id":%q,"ttl_ms":20000,"wait_ms":500}`, id.TargetID))
						var a struct {
							Lease struct {
								ID    string `json:"lease_id"`
								Token int64  `json:"fencing_token"`
							}
						}
						if r.Code == http.StatusConflict || r.Code == http.StatusRequestTimeout {
							continue
						}
						if err := json.Unmarshal([]byte(r.Body), &a); err != nil || r.Code != http.StatusOK {
							t.Errorf("%s: acquire: %+v", who, r)
							return
						}
						note(who, a.Lease.Token)
						if strings.HasPrefix(who, "t") || who == "with" {
							if f := w.StarIntelHolder(id); f != nil && f.LeaseID != a.Lease.ID && f.PrincipalID == "prn_star" {
								t.Errorf("%s has the target while StarIntel has it: %+v", who, f)
							}
						}
						if r := s.Control("/v1/leases/release", fmt.Sprintf(`{"lease_id":%q}`, a.Lease.ID)); r.Code != http.StatusOK {
							t.Errorf("%s: release: %+v", who, r)
						}
					}
				})
			}
			work.Go(func() {
				for !enough() && !t.Failed() && time.Now().Before(end) {
					l, err := w.StarIntel.Acquire(t.Context(), id, "prn_star", time.Minute)
					if err == nil {
						note("StarIntel", l.Token)
						w.EndLease(l)
					} else if !errors.Is(err, leasetest.ErrHeld) {
						t.Error(err)
					}
					retry.Sleep(t.Context(), 5*time.Millisecond) // or the sidecars would never find the target free
				}
			})
			work.Wait()
			t.Logf("leases: %v", count)
			if !enough() {
				t.Errorf("not everybody had the target: %v", count)
			}
			for _, s := range sidecars {
				s.Stop()
			}
		})
	}
}

// TestStarIntelOnAClusterIsRefusedAtTheStart with the reason.
func TestStarIntelOnAClusterIsRefusedAtTheStart(t *testing.T) {
	t.Parallel()
	w := harness.NewSharedLockWorld(t, "guarded")
	u := *w.Valkey
	u.RawQuery = "cluster=true"
	out, err := w.Command([]string{"FENCERIDER_VALKEY_URL=" + u.String(), w.Setting, "FENCERIDER_SOCKET_DIR=" + t.TempDir()}, "run").CombinedOutput()
	assert.Error(t, err, "%s", out)
	assert.Contains(t, string(out), "different hash slots", "%v", err)
	// The user of the list without StarIntel's keys.
	plain := leasetest.Service(t, "FENCERIDER_TEST_VALKEY_URL")
	out, _ = w.Command([]string{"FENCERIDER_VALKEY_URL=" + plain, w.Setting}, "doctor").CombinedOutput()
	if !strings.Contains(string(out), "users-starintel.acl") {
		t.Errorf("doctor says\n%s", out)
	}
	out, _ = w.Command([]string{w.Setting}, "doctor").CombinedOutput()
	if !strings.Contains(string(out), "lease store: StarIntel") {
		t.Errorf("doctor says\n%s", out)
	}
}
