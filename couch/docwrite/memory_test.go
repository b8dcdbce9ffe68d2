package docwrite

import (
	"context"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stretchr/testify/assert"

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
		time.Sleep(time.Nanosecond) // virtual time
		s.expect(deletion(), "Created")
	})
}

// countingMemory counts the calls that read memos.
type countingMemory struct {
	Memory
	reads int
}

// Memo implements [Memory].
func (m *countingMemory) Memo(ctx context.Context, scope, name string) (string, error) {
	m.reads++
	return m.Memory.Memo(ctx, scope, name)
}

// HasMemos implements [Memory].
func (m *countingMemory) HasMemos(ctx context.Context, scope string) (bool, error) {
	m.reads++
	return m.Memory.HasMemos(ctx, scope)
}

func TestDeletionsOfABulkAskTheStoreOnceWhileNothingIsInDoubt(t *testing.T) {
	inScene(t, func(t *testing.T, s *scene) {
		memory := &countingMemory{Memory: s}
		s.writer.Memory = memory
		deletion := func(id string) *Write { return bobs(id, "", `{"_deleted":true}`) }
		admit := s.writer.Admission(t.Context(), deletion("a").Database)

		for _, id := range []string{"a", "b", "c"} {
			assert.NoError(t, admit(deletion(id)))
		}

		assert.Equal(t, 1, memory.reads)
	})
}

// A deletion between the repetition and the note would let the first request create the document again.
func TestCreationInDoubtIsNotedBeforeItIsRepeated(t *testing.T) {
	inScene(t, func(t *testing.T, s *scene) {
		x := s.accepted(bobs("doc", "", `{}`))
		deletion := bobs("doc", "", `{"_deleted":true}`)
		var atRepetition error
		s.before = func(call string, _ []byte) *http.Response {
			if call == "PUT doc" {
				atRepetition = s.writer.Admit(t.Context(), deletion)
			}
			return nil
		}
		if o := s.settle(x.Accepted); o != leaseclient.OutcomeConfirmed || leaseclient.CodeOf(atRepetition) != leaseclient.CodeUpstreamUnavailable {
			t.Errorf("the creation is %s, and a deletion during its repetition gets %v", o, atRepetition)
		}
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

func TestKeyForgetsARefusalOfItsLease(t *testing.T) {
	inScene(t, func(t *testing.T, s *scene) {
		s.fails("PUT doc", 1, http.StatusForbidden, "forbidden", "lease_lost: late")
		s.expect(keyed(`{}`), "Forbidden")
		s.expect(keyed(`{}`), "Created")
		s.expect(keyed(`{}`), "Created")
	})
}

func TestKeyKeepsItsVerdictForAnHour(t *testing.T) {
	inScene(t, func(t *testing.T, s *scene) {
		s.fails("PUT doc", 1, http.StatusForbidden, "forbidden", "no")
		s.expect(keyed(`{}`), "Forbidden")
		time.Sleep(time.Hour - 1) // virtual time
		s.expect(keyed(`{}`), "Forbidden")
		time.Sleep(time.Nanosecond) // virtual time
		s.expect(keyed(`{}`), "Created")
	})
}

// slowMemory takes a second to keep a text.
type slowMemory struct{ Memory }

// KeepMemo implements [Memory].
func (m slowMemory) KeepMemo(ctx context.Context, scope, name, text string, keep time.Duration) (string, error) {
	<-time.After(time.Second)
	return m.Memory.KeepMemo(ctx, scope, name, text, keep)
}

func TestVerdictIsKeptBeforeItsWorkerHearsIt(t *testing.T) {
	inScene(t, func(t *testing.T, s *scene) {
		s.writer.Memory = slowMemory{s}
		s.fails("PUT doc", 1, http.StatusForbidden, "forbidden", "no")
		s.expect(keyed(`{}`), "Forbidden")
		if got := s.do(keyed(`{}`)); got != "Forbidden" {
			t.Errorf("a repetition that follows at once gets %q", got)
		}
		<-time.After(time.Second) // a memo that is still under way ends inside the bubble
	})
}

// TestRepetitionOfAnOpenAttemptSendsNothing has another sidecar settle the first attempt, so that no verdict is kept.
func TestRepetitionOfAnOpenAttemptSendsNothing(t *testing.T) {
	inScene(t, func(t *testing.T, s *scene) {
		first := keyed(`{}`)
		require.NoError(t, s.writer.Admit(t.Context(), first))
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

// TestLogDecidesBetweenTwoRequestsOfOneKey lets both requests reach the gate together.
func TestLogDecidesBetweenTwoRequestsOfOneKey(t *testing.T) {
	docs := [2]string{`{"v":"first"}`, `{"v":"second"}`}
	for winner := range docs {
		inScene(t, func(t *testing.T, s *scene) {
			writes := [2]*Write{keyed(docs[0]), keyed(docs[1])}
			for _, x := range writes {
				require.NoError(t, s.writer.Admit(t.Context(), x))
			}
			x := writes[winner]
			s.accepted(x)
			s.gate.End(x.Accepted, s.settle(x.Accepted))
			s.expect(keyed(docs[1-winner]), string(leaseclient.CodeIdempotencyConflict))
			s.expect(keyed(docs[winner]), "Created")
		})
	}
}
