package docwrite

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/couch/couchtest"
	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/leaseclient"
)

// TestWriterOutcomeFollowsTheResponse checks the writer's column of the table in the package documentation.
// Settlement repeats a write in doubt, so such a write is confirmed.
func TestWriterOutcomeFollowsTheResponse(t *testing.T) {
	for _, c := range []struct {
		status       int
		word, reason string
		want         leaseclient.Outcome
	}{
		{403, "forbidden", "no", leaseclient.OutcomeRefused},
		{404, "not_found", "Database does not exist.", leaseclient.OutcomeRefused},
		{409, "conflict", "", leaseclient.OutcomeRefused},
		{500, "TypeError", "", leaseclient.OutcomeRefused},
		{403, "forbidden", client.LockedOut, leaseclient.OutcomeCancelled},
		{403, "forbidden", "Account is temporarily locked", leaseclient.OutcomeRefused},
		{408, "timeout", "", leaseclient.OutcomeConfirmed},
		{500, "badarg", "", leaseclient.OutcomeConfirmed},
		{507, "full", "", leaseclient.OutcomeConfirmed},
	} {
		withFixture(t, func(t *testing.T, s *fixture) {
			s.fails("PUT doc", 1, c.status, c.word, c.reason)
			x := bobsWrite("doc", "", `{}`)
			s.do(x)
			if got, _ := s.gate.Outcome(x.Commit.ID); got != c.want {
				t.Errorf("%d %s: the commit ends as %q, want %q", c.status, c.word, got, c.want)
			}
		})
	}
}

// TestReplayerOutcomeFollowsTheResponse checks the settler's column. The settler tries once a second, and
// CouchDB takes nothing but the barrier.
func TestReplayerOutcomeFollowsTheResponse(t *testing.T) {
	for _, c := range []struct {
		status int
		reason string
		want   leaseclient.Outcome
		after  time.Duration
	}{
		{403, "no", leaseclient.OutcomeRefused, 0},
		{403, "lease_lost: the guard refuses a late write", leaseclient.OutcomeQuarantined, 0},
		{403, client.LockedOut, leaseclient.OutcomeQuarantined, 10 * time.Second},
		{507, "", leaseclient.OutcomeQuarantined, 10 * time.Second},
		{408, "", leaseclient.OutcomeQuarantined, 61 * time.Second},
		{425, "", leaseclient.OutcomeQuarantined, 61 * time.Second},
		{429, "", leaseclient.OutcomeQuarantined, 61 * time.Second},
		{502, "", leaseclient.OutcomeQuarantined, 61 * time.Second},
		{503, "", leaseclient.OutcomeQuarantined, 61 * time.Second},
		{504, "", leaseclient.OutcomeQuarantined, 61 * time.Second},
	} {
		withFixture(t, func(t *testing.T, s *fixture) {
			rev := s.stored("doc")
			x := s.accepted(bobsWrite("doc", rev, `{"v":"new"}`))
			s.before = func(_ string, body []byte) *http.Response {
				if !strings.Contains(string(body), `"new"`) {
					return nil
				}
				return couchtest.Error(c.status, "fault", c.reason)
			}
			got := s.settle(x.Accepted)
			for ; got == leaseclient.OutcomeUnknown && s.Boot() < 2*time.Minute; got = s.settle(x.Accepted) {
				time.Sleep(time.Second) // virtual time
			}
			if got != c.want || s.Boot() != c.after {
				t.Errorf("%d %s: %q after %s, want %q after %s", c.status, c.reason, got, s.Boot(), c.want, c.after)
			}
			if w := s.server.Docs["doc"].Winner(); w.Parent != rev || string(w.Body["v"]) != `"old"` || w.Stamp == nil || !strings.HasPrefix(w.Stamp.CommitID, barrierPrefix) {
				t.Errorf("%d %s: the winner is no barrier: %s", c.status, c.reason, w.Body)
			}
		})
	}
}

// TestCreationWithoutQuorumIsComparedWithOtherReplicas has another copy take a creation under the token 4.
func TestCreationWithoutQuorumIsComparedWithOtherReplicas(t *testing.T) {
	for _, c := range []struct {
		target  string
		settled bool
		living  int
	}{{"x", false, 1}, {"x", true, 1}, {"another", false, 2}} {
		withFixture(t, func(t *testing.T, s *fixture) {
			ref := fencetest.Ref(c.target, 4)
			stamp := fence.Stamp{LockKey: ref.LockKey, LeaseID: ref.LeaseID, Token: ref.Token, CommitID: "other"}
			s.before = func(call string, body []byte) *http.Response {
				if call != "PUT doc" || s.server.Docs["doc"] != nil {
					return nil
				}
				res := s.server.Put("doc", "bob", false, body)
				s.server.Put("doc", "bob", true, fmt.Appendf(nil, `{"_rev":"1-%s","fence":%s}`, strings.Repeat("f", 32), stamp.Document()))
				res.StatusCode = http.StatusAccepted
				return res
			}
			if x := bobsWrite("doc", "", `{}`); !c.settled {
				s.expect(x, "Accepted")
			} else if got := s.settle(s.accepted(x).Accepted); got != leaseclient.OutcomeConfirmed {
				t.Errorf("the commit ends as %q", got)
			}
			living := 0
			for _, n := range s.server.Docs["doc"].Leaves() {
				if !n.Deleted {
					living++
				} else if !n.ResolvesConflict {
					t.Errorf("%+v: the tombstone of the loser has no stamp: %s", c, n.Body)
				}
			}
			if living != c.living {
				t.Errorf("%+v: %d leaves live", c, living)
			}
		})
	}
}

func TestLostResponseIsRebuiltFromTheDocument(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		s.before = func(call string, body []byte) *http.Response {
			if call != "PUT doc" {
				return nil
			}
			s.server.Put("doc", "bob", false, body)
			return couchtest.Error(http.StatusBadGateway, "gateway", "")
		}
		s.expect(bobsWrite("doc", "", `{}`), "Created")
		if left := s.gate.Abandoned(); len(left) > 0 {
			t.Errorf("settlement has got %v", left)
		}
	})
}

// TestLargeUpdateIsReplayedOnlyWhileItsWorkerWaits has the first attempt at settlement fail, so that the worker leaves.
func TestLargeUpdateIsReplayedOnlyWhileItsWorkerWaits(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		s.writer.MaxPayload = 1
		s.fails("PUT a", 1, http.StatusBadGateway, "gateway", "")
		s.expect(bobsWrite("a", s.stored("a"), `{"v":"new"}`), "Created")
		s.fails("PUT b", 2, http.StatusBadGateway, "gateway", "")
		x := bobsWrite("b", s.stored("b"), `{"v":"new"}`)
		s.expect(x, string(leaseclient.CodeOutcomeUnknown))
		if got, w := s.settle(x.Accepted), s.server.Docs["b"].Winner(); got != leaseclient.OutcomeRefused || w.Parent != x.Rev || string(w.Body["v"]) != `"old"` {
			t.Errorf("the commit ends as %q, and the winner is %s", got, w.Body)
		}
	})
}

func TestStreamedCreationInDoubtGoesToQuarantine(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		x := bobsWrite("doc", "", `{}`)
		_, err := s.writer.DoStreamed(t.Context(), time.Minute, x, func(_ context.Context, doc []byte, accept func() (*fence.Accepted, error)) (*Response, error) {
			if strings.Contains(string(doc), "not_after") {
				t.Errorf("the stamp has a time limit before the write is accepted: %s", doc)
			}
			_, err := accept()
			return nil, err
		})
		if got, _ := s.gate.Outcome(x.Commit.ID); got != leaseclient.OutcomeQuarantined || leaseclient.CodeOf(err) != leaseclient.CodeOutcomeUnknown {
			t.Errorf("the commit ends as %q, and the worker is told %v", got, err)
		}
	})
}

func TestBulkThatCouchDBAnswersWith500IsInDoubt(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		xs := []*Write{s.accepted(bobsWrite("valid", "", `{}`)), s.accepted(bobsWrite(couchtest.ForbiddenID, "", `{}`))}
		whole := &Response{Status: http.StatusInternalServerError, Body: []byte(`{"error":"case_clause","reason":"{[{error,a},{reason,b}]}"}`)}
		results := s.writer.FinishMany(t.Context(), xs, RowResponses(whole, []string{"valid", couchtest.ForbiddenID}))
		for i, want := range []int{http.StatusCreated, http.StatusInternalServerError} {
			if a := results[i].Response; a == nil || a.Status != want {
				t.Errorf("%s gets %+v, want %d: %v", xs[i].ID, a, want, results[i].Err)
			}
		}
		if s.server.Docs["valid"] == nil {
			t.Error("the valid document is not stored")
		}
	})
}

func TestCreationArrivingAfterItsReplayIsAConflict(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		x := s.accepted(bobsWrite("doc", "", `{}`))
		if got := s.settle(x.Accepted); got != leaseclient.OutcomeConfirmed {
			t.Fatalf("the commit ends as %q", got)
		}
		s.sends(x, http.StatusConflict)()
	})
}
