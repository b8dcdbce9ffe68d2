package docwrite

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/leaseclient"
)

func TestCreationInDoubtHoldsDeletionsBackForAMinute(t *testing.T) {
	inScene(t, func(t *testing.T, s *scene) {
		s.fails("PUT doc", 1, http.StatusBadGateway, "gateway", "")
		s.expect(bobs("doc", "", `{}`), "Created")
		s.expect(bobs("doc", s.server.Docs["doc"].Winner().Rev, `{"v":2}`), "Created")
		deletion := func() *Write { return bobs("doc", s.server.Docs["doc"].Winner().Rev, `{"_deleted":true}`) }
		time.Sleep(time.Minute - 1) // virtual time
		s.expect(deletion(), string(leaseclient.CodeUpstreamUnavailable))
		time.Sleep(time.Nanosecond)
		s.expect(deletion(), "Created")
	})
}

func TestCreationIsComparedWithTheTombstone(t *testing.T) {
	inScene(t, func(t *testing.T, s *scene) {
		s.expect(bobs("doc", s.stored("doc"), `{"_deleted":true}`), "Created")
		x := bobs("doc", "", `{}`)
		x.Ref = fencetest.Ref("another", 9)
		s.expect(x, string(leaseclient.CodeLockMismatch))
	})
}

// keyed returns a creation with an Idempotency-Key. The key is the same in every call.
func keyed(doc string) *Write {
	x := bobs("doc", "", doc)
	x.Commit.ID, x.Digest = "commit_key", func() (string, error) { return hashOf(doc), nil }
	return x
}

func TestKeyIsCarriedOutAHundredTimes(t *testing.T) {
	inScene(t, func(t *testing.T, s *scene) {
		s.fails("PUT doc", 100, http.StatusForbidden, "forbidden", "lease_lost: late")
		ids := make(map[string]bool)
		for range 100 {
			x := keyed(`{}`)
			s.expect(x, "Forbidden")
			ids[x.Commit.ID] = true
		}
		s.expect(keyed(`{}`), string(leaseclient.CodeIdempotencyConflict))
		if len(ids) != 100 {
			t.Errorf("100 attempts have %d commit ids", len(ids))
		}
	})
}

func TestKeyKeepsItsVerdictForAnHour(t *testing.T) {
	inScene(t, func(t *testing.T, s *scene) {
		s.fails("PUT doc", 1, http.StatusForbidden, "forbidden", "no")
		s.expect(keyed(`{}`), "Forbidden")
		time.Sleep(time.Hour - 1) // virtual time
		s.expect(keyed(`{}`), "Forbidden")
		time.Sleep(time.Nanosecond)
		s.expect(keyed(`{}`), "Created")
	})
}

// TestRepetitionOfAnOpenAttemptSendsNothing has another sidecar settle the first attempt, so that no verdict is kept.
func TestRepetitionOfAnOpenAttemptSendsNothing(t *testing.T) {
	inScene(t, func(t *testing.T, s *scene) {
		first := keyed(`{}`)
		if err := s.writer.Admit(t.Context(), first); err != nil {
			t.Fatal(err)
		}
		s.accepted(first)
		s.expect(keyed(`{}`), string(leaseclient.CodeOutcomeUnknown))
		s.expect(keyed(`{"other":1}`), string(leaseclient.CodeIdempotencyConflict))
		if calls := s.asked(); strings.Contains(calls, "PUT") {
			t.Errorf("CouchDB has got %s", calls)
		}
		s.gate.End(first.Accepted, s.settle(first.Accepted))
		s.expect(keyed(`{}`), "Created")
	})
}

func TestRepetitionReplacesTheBarrierOfAnEarlierAttempt(t *testing.T) {
	inScene(t, func(t *testing.T, s *scene) {
		s.writer.MaxEffect, s.writer.Pending = 1, nil
		rev := s.stored("doc")
		update := func() *Write {
			x := keyed(`{"v":"new"}`)
			x.Rev = rev
			return x
		}
		s.fails("PUT doc", 1, http.StatusBadGateway, "gateway", "")
		s.expect(update(), string(leaseclient.CodeUpstreamUnavailable))
		barrier := s.server.Docs["doc"].Winner().Rev
		s.expect(update(), "Created")
		if w := s.server.Docs["doc"].Winner(); barrier == rev || w.Parent != barrier || string(w.Body["v"]) != `"new"` {
			t.Errorf("the winner is %s behind %s, and the barrier is %s", w.Body, w.Parent, barrier)
		}
	})
}
