package e2e

import (
	"fmt"
	"net/http"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// failpoint is a fail point at which a test stops a sidecar.
type failpoint struct {
	name string
	// accepted is set where the lease store has accepted the write before this point.
	accepted bool
	// syscall is set where the sidecar has checked the time for the last time. From here on a
	// message may arrive late and twice, with the same commit id.
	syscall bool
}

// failpoints returns the fail points of an adapter, in the order in which a write reaches them.
func failpoints(adapter string) []failpoint {
	return []failpoint{
		{adapter + ".before-begin", false, false},
		{adapter + ".after-begin", true, false},
		{adapter + ".before-send", true, true},
		{adapter + ".after-effect", true, false},
	}
}

// stopPublishing stops or kills a sidecar in the middle of a publish, lets a successor take over, and
// continues a stopped sidecar. It returns the messages in the queue.
func stopPublishing(t *testing.T, w *harness.World, build string, p failpoint, sig syscall.Signal) []amqp091.Delivery {
	a := w.StartWithLease(build, "target")
	events := a.Events()
	k := a.Worker()
	k.MustPublish("a0")
	a.ArmFailpoint(p.name)
	_, err := k.Publish("a1")
	require.NoError(t, err)
	a.WaitForFailpoint(p.name)
	a.Signal(sig)

	b := w.StartWithLease(build, "target")
	kb := b.Worker()
	kb.MustPublish("b1")
	if sig == syscall.SIGSTOP {
		a.ReleaseFailpoint(p.name)
		a.Signal(syscall.SIGCONT)
		e := harness.WaitForEvent(t, events, "lease_lost")
		if e["reason"] == "" || e["code"] != "lease_lost" {
			t.Errorf("worker heard %v", e)
		}
		// By the time of this refusal the first sidecar has sent everything that it had left.
		if !k.PublishFails("a2") && build == "guarded" {
			t.Error("a stale publish was confirmed")
		}
		a.Stop()
	}
	kb.MustPublish("b2")
	b.Stop()
	return w.DrainQueue()
}

func TestStoppedPublisherNeverLandsAfterItsSuccessor(t *testing.T) {
	t.Parallel()
	for i, sig := range []syscall.Signal{syscall.SIGSTOP, syscall.SIGKILL} {
		for j, p := range failpoints("rabbit") {
			t.Run(fmt.Sprintf("%v/%s", sig, p.name), func(t *testing.T) {
				t.Parallel()
				w := harness.NewRecommendedWorld(t, harness.AlternateLogin(i+j))
				ms := stopPublishing(t, w, "guarded", p, sig)

				v := harness.FencingViolations(ms, "b1", p.syscall)
				assert.Empty(t, v, "%s %s", strings.Join(v, "\n"), harness.Bodies(ms))

				count, ids := 0, map[string]bool{}
				for _, m := range ms {
					switch string(m.Body) {
					case "a1":
						count++
						ids[harness.CommitID(m)] = true
					case "a2":
						t.Error("a publish after the loss is at the broker")
					}
				}
				if p.accepted && (count == 0 || len(ids) != 1) {
					t.Errorf("accepted message is there %d times under %d commit ids: %s", count, len(ids), harness.Bodies(ms))
				}
				if !p.accepted && count != 0 {
					t.Errorf("a message that was not accepted is there: %s", harness.Bodies(ms))
				}
			})
		}
	}
}

func TestWithoutTheGateTheSamePublishCheckFails(t *testing.T) {
	t.Parallel()
	w := harness.NewRecommendedWorld(t, harness.WorkerLogin)
	p := failpoints("rabbit")[1]
	ms := stopPublishing(t, w, "open", p, syscall.SIGSTOP)
	if v := harness.FencingViolations(ms, "b1", false); len(v) == 0 {
		t.Fatalf("the check finds nothing wrong with a sidecar that guards nothing: %s", harness.Bodies(ms))
	}
}

func TestSweeperFinishesWhatAKilledPublisherLeft(t *testing.T) {
	t.Parallel()
	for _, p := range failpoints("rabbit")[1:] {
		t.Run(p.name, func(t *testing.T) {
			t.Parallel()
			w := harness.NewRecommendedWorld(t, harness.SidecarLogin)
			a := w.StartWithLease("guarded", "target")
			k := a.Worker()

			a.ArmFailpoint(p.name)
			_, err := k.Publish("a1")
			require.NoError(t, err)
			a.WaitForFailpoint(p.name)
			a.Signal(syscall.SIGKILL)

			// A sidecar with another target finishes the write.
			c := w.StartWithLease("guarded", "other")
			var ms []amqp091.Delivery
			leasetest.Eventually(t, "the message is delivered", func() bool {
				ms = append(ms, w.DrainQueue()...)
				return len(ms) > 0
			})
			assert.Equal(t, int64(1), harness.Token(ms[0]), harness.Bodies(ms))
			assert.Equal(t, "a1", string(ms[0].Body), harness.Bodies(ms))

			// The settled message must leave the log, or the next holder would wait for it.
			leasetest.Eventually(t, "the commit log is empty", func() bool { return !w.HasUnsettledCommits() })
			c.Stop()
		})
	}
}

// stopWriting stops or kills a sidecar in the middle of a document write, as stopPublishing does with a
// publish. The predecessor creates "x". The successor creates "y" first, and then overwrites
// "shared", which the predecessor has written.
func stopWriting(t *testing.T, w *harness.World, build string, p failpoint, sig syscall.Signal) {
	a := w.StartWithLease(build, "target")
	events := a.Events()
	first, err := a.Put("shared", `{"by":"a0"}`)
	require.NoError(t, err)
	require.Equal(t, http.StatusCreated, first.Code, "%+v", first)
	a.ArmFailpoint(p.name)
	done := make(chan harness.Response, 1)
	go func() {
		r, err := a.Put("x", `{"by":"a1"}`)
		if err != nil {
			r = harness.Response{Code: -1, Body: err.Error()}
		}
		done <- r
	}()
	a.WaitForFailpoint(p.name)
	a.Signal(sig)

	b := w.StartWithLease(build, "target")
	r, err := b.Put("y", `{"by":"b1"}`)
	require.NoError(t, err)
	require.Equal(t, http.StatusCreated, r.Code, "%+v", r)
	rev, _ := first.JSON()["rev"].(string)
	r, err = b.Put("shared", `{"by":"b2","_rev":"`+rev+`"}`)
	require.NoError(t, err)
	require.Equal(t, http.StatusCreated, r.Code, "%+v", r)
	if sig == syscall.SIGSTOP {
		a.ReleaseFailpoint(p.name)
		a.Signal(syscall.SIGCONT)
		harness.WaitForEvent(t, events, "lease_lost")
		r := <-done
		if r.Code == http.StatusConflict && !p.accepted {
			t.Errorf("a lost lease was answered as a conflict: %s", r.Body)
		}
		stale, err := a.Put("shared", `{"by":"stale","_rev":"`+rev+`"}`)
		if err != nil || stale.Code == http.StatusCreated {
			t.Errorf("a stale write went through: %v %+v", err, stale)
		}
		if build == "guarded" && stale.Header.Get("Fencerider-Code") != "lease_lost" {
			t.Errorf("a stale write was answered %+v", stale)
		}
		a.Stop()
	}
	b.Stop()
}

func TestStoppedWriterNeverLandsAfterItsSuccessor(t *testing.T) {
	t.Parallel()
	for i, sig := range []syscall.Signal{syscall.SIGSTOP, syscall.SIGKILL} {
		for j, p := range failpoints("couch") {
			t.Run(fmt.Sprintf("%v/%s", sig, p.name), func(t *testing.T) {
				t.Parallel()
				w := harness.NewRecommendedWorld(t, harness.AlternateLogin(i+j))
				stopWriting(t, w, "guarded", p, sig)

				cs := w.Changes()
				v := harness.OutOfOrderChanges(cs)
				assert.Empty(t, v, "%s %v", strings.Join(v, "\n"), cs)

				by := map[string]string{}
				for _, c := range cs {
					by[c.ID] = c.By
				}
				if by["shared"] != "b2" || by["y"] != "b1" {
					t.Errorf("a successor's write was overwritten: %v", cs)
				}
				if got, want := by["x"] == "a1", p.accepted; got != want {
					t.Errorf("accepted %v, and the document is there: %v", want, got)
				}
			})
		}
	}
}

func TestWithoutTheGateTheSameWriteCheckFails(t *testing.T) {
	t.Parallel()
	w := harness.NewRecommendedWorld(t, harness.WorkerLogin)
	stopWriting(t, w, "open", failpoints("couch")[1], syscall.SIGSTOP)
	if v := harness.OutOfOrderChanges(w.Changes()); len(v) == 0 {
		t.Fatalf("the check finds nothing wrong with a sidecar that guards nothing: %v", w.Changes())
	}
}

func TestSweeperFinishesWhatAKilledWriterLeft(t *testing.T) {
	t.Parallel()
	w := harness.NewRecommendedWorld(t, harness.WorkerLogin)
	a := w.StartWithLease("guarded", "target")

	a.ArmFailpoint("couch.after-begin")
	go func() { _, _ = a.Put("x", `{"by":"a1"}`) }()
	a.WaitForFailpoint("couch.after-begin")
	a.Signal(syscall.SIGKILL)

	c := w.StartWithLease("guarded", "other")
	leasetest.Eventually(t, "the document is written", func() bool {
		for _, ch := range w.Changes() {
			if ch.ID == "x" && ch.By == "a1" && ch.Token == 1 {
				return true
			}
		}
		return false
	})
	c.Stop()
}

func TestPausedSidecarNotifiesItsWorkerImmediately(t *testing.T) {
	t.Parallel()
	w := harness.NewRecommendedWorld(t, harness.WorkerLogin)
	a := w.StartWithLease("guarded", "target", "FENCERIDER_LEASE_ON_LOSS=stay")
	events := a.Events()
	harness.WaitForEvent(t, events, "snapshot")

	a.Signal(syscall.SIGSTOP)
	b := w.StartWithLease("guarded", "target")
	a.Signal(syscall.SIGCONT)
	woke := time.Now()

	e := harness.WaitForEvent(t, events, "lease_lost")
	t.Logf("heard %v after waking: %v", time.Since(woke), e["reason"])
	leasetest.Eventually(t, "the sidecar says that its worker must be restarted", func() bool {
		ok, body := a.Readiness()
		return !ok && strings.Contains(body, "lost; the worker must be restarted")
	})
	b.Stop()
}

// TestSuccessorReadsAllAcceptedWrites covers a worker that reads a document, thinks and
// writes it back. Writes that were accepted under the previous lease must be stored before the worker
// learns of its own lease. Otherwise it would overwrite them.
func TestSuccessorReadsAllAcceptedWrites(t *testing.T) {
	t.Parallel()
	for i, how := range []string{"by the environment", "by the worker", "adopted"} {
		t.Run(how, func(t *testing.T) {
			t.Parallel()
			w := harness.NewRecommendedWorld(t, harness.AlternateLogin(i))
			a := w.StartWithLease("guarded", "target")
			first, err := a.Put("shared", `{"members":["one"]}`)
			require.NoError(t, err)
			require.Equal(t, http.StatusCreated, first.Code, "%+v", first)
			rev, _ := first.JSON()["rev"].(string)

			a.ArmFailpoint("couch.after-begin")
			done := make(chan harness.Response, 1)
			go func() {
				r, _ := a.Put("shared", `{"members":["one","two"],"_rev":"`+rev+`"}`)
				done <- r
			}()
			a.WaitForFailpoint("couch.after-begin")
			w.InvalidateLease(harness.Identity(t, "target"), leaseclient.StateRevoked)

			switch how {
			case "by the environment":
				b := w.StartWithLease("guarded", "target")
				defer b.Stop()
			case "by the worker":
				b := w.Start("guarded")
				b.WaitReady()
				r := b.Control("/v1/leases/acquire", `{"target_id":"target"}`)
				require.Equal(t, http.StatusOK, r.Code, "%+v", r)
				defer b.Stop()
			case "adopted":
				// Another process acquires the lease, as a dispatcher does, and the sidecar adopts it.
				req := leaseclient.AcquireRequest{
					Call: leaseclient.Call{RequestID: leaseclient.NewID("request"), Deadline: time.Now().Add(10 * time.Second)}, Identity: harness.Identity(t, "target"),
					Owner: leaseclient.Owner{PrincipalID: "fencerider", ClientID: "dispatcher", CredentialID: "c", InstanceID: "i"},
					TTL:   20 * time.Second, MaxLifetime: time.Minute, ExecutionID: "e", JobID: "j", TraceID: "t",
				}
				got, err := w.Store.Acquire(t.Context(), req)
				require.NoError(t, err)
				l := got.Lease
				b := w.Start("guarded")
				b.WaitReady()
				body := fmt.Sprintf(`{"request_id":%q,"lock_key":%q,"lease_id":%q,"fencing_token":%d,"expires_at":%q,"execution_id":"e","trace_id":"t"}`,
					leaseclient.NewID("request"), l.LockKey, l.LeaseID, l.Token, l.ExpiresAt)
				r := b.Control("/v1/leases/adopt", body)
				require.Equal(t, http.StatusOK, r.Code, "%+v", r)
				defer b.Stop()
			}

			if members, _ := w.Direct(http.MethodGet, "/shared", "", http.StatusOK).JSON()["members"].([]any); len(members) != 2 {
				t.Errorf("what was accepted is not there: %v", members)
			}

			// The predecessor continues, and must refuse its own write as too late.
			a.ReleaseFailpoint("couch.after-begin")
			<-done
			a.Stop()
		})
	}
}
