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

func TestCreationInDoubtBlocksDeletionsForAMinute(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		s.fails("PUT doc", 1, http.StatusBadGateway, "gateway", "")
		s.expect(bobsWrite("doc", "", `{}`), "Created")
		s.expect(bobsWrite("doc", s.server.Docs["doc"].Winner().Rev, `{"v":2}`), "Created")
		deletion := func() *Write { return bobsWrite("doc", s.server.Docs["doc"].Winner().Rev, `{"_deleted":true}`) }
		time.Sleep(time.Minute - 1) // virtual time
		s.expect(deletion(), string(leaseclient.CodeUpstreamUnavailable))
		time.Sleep(time.Nanosecond) // virtual time
		s.expect(deletion(), "Created")
	})
}

// countingMemoStore counts the calls that read memos.
type countingMemoStore struct {
	MemoStore
	reads int
}

// Memo implements [MemoStore].
func (m *countingMemoStore) Memo(ctx context.Context, scope, name string) (string, error) {
	m.reads++
	return m.MemoStore.Memo(ctx, scope, name)
}

// HasMemos implements [MemoStore].
func (m *countingMemoStore) HasMemos(ctx context.Context, scope string) (bool, error) {
	m.reads++
	return m.MemoStore.HasMemos(ctx, scope)
}

func TestDeletionsOfABulkAskTheStoreOnceWhileNothingIsInDoubt(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		memory := &countingMemoStore{MemoStore: s}
		s.writer.Memos = memory
		deletion := func(id string) *Write { return bobsWrite(id, "", `{"_deleted":true}`) }
		admit := s.writer.BulkAdmitter(t.Context(), deletion("a").Database)

		for _, id := range []string{"a", "b", "c"} {
			assert.NoError(t, admit(deletion(id)))
		}

		assert.Equal(t, 1, memory.reads)
	})
}

// A deletion between the repetition and the note would let the first request create the document again.
func TestCreationInDoubtIsRecordedBeforeReplay(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		x := s.accepted(bobsWrite("doc", "", `{}`))
		deletion := bobsWrite("doc", "", `{"_deleted":true}`)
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
	withFixture(t, func(t *testing.T, s *fixture) {
		s.expect(bobsWrite("doc", s.stored("doc"), `{"_deleted":true}`), "Created")
		x := bobsWrite("doc", "", `{}`)
		x.Ref = fencetest.Ref("another", 9)
		s.expect(x, string(leaseclient.CodeLockMismatch))
	})
}

// idempotentWrite returns a creation with an Idempotency-Key. The key is the same in every call.
func idempotentWrite(doc string) *Write {
	x := bobsWrite("doc", "", doc)
	x.Commit.ID, x.Digest = "commit_key", func() (string, error) { return hashOf(doc), nil }
	return x
}

func TestIdempotencyKeyAllows100Attempts(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		s.fails("PUT doc", 100, http.StatusForbidden, "forbidden", "lease_lost: late")
		ids := make(map[string]bool)
		for range 100 {
			x := idempotentWrite(`{}`)
			s.expect(x, "Forbidden")
			ids[x.Commit.ID] = true
		}
		s.expect(idempotentWrite(`{}`), string(leaseclient.CodeIdempotencyConflict))
		if len(ids) != 100 {
			t.Errorf("100 attempts have %d commit ids", len(ids))
		}
	})
}

func TestIdempotencyKeyForgetsALeaseRefusal(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		s.fails("PUT doc", 1, http.StatusForbidden, "forbidden", "lease_lost: late")
		s.expect(idempotentWrite(`{}`), "Forbidden")
		s.expect(idempotentWrite(`{}`), "Created")
		s.expect(idempotentWrite(`{}`), "Created")
	})
}

func TestIdempotencyKeyKeepsItsResultForAnHour(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		s.fails("PUT doc", 1, http.StatusForbidden, "forbidden", "no")
		s.expect(idempotentWrite(`{}`), "Forbidden")
		time.Sleep(time.Hour - 1) // virtual time
		s.expect(idempotentWrite(`{}`), "Forbidden")
		time.Sleep(time.Nanosecond) // virtual time
		s.expect(idempotentWrite(`{}`), "Created")
	})
}

// slowMemoStore takes a second to keep a text.
type slowMemoStore struct{ MemoStore }

// KeepMemo implements [MemoStore].
func (m slowMemoStore) KeepMemo(ctx context.Context, scope, name, text string, keep time.Duration) (string, error) {
	<-time.After(time.Second)
	return m.MemoStore.KeepMemo(ctx, scope, name, text, keep)
}

func TestResultIsSavedBeforeTheWorkerGetsIt(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		s.writer.Memos = slowMemoStore{s}
		s.fails("PUT doc", 1, http.StatusForbidden, "forbidden", "no")
		s.expect(idempotentWrite(`{}`), "Forbidden")
		if got := s.do(idempotentWrite(`{}`)); got != "Forbidden" {
			t.Errorf("a repetition that follows at once gets %q", got)
		}
		<-time.After(time.Second) // a memo that is still under way ends inside the bubble
	})
}

// TestRepetitionOfAnOpenAttemptSendsNothing has another sidecar settle the first attempt, so that no verdict is kept.
func TestRepetitionOfAnOpenAttemptSendsNothing(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		first := idempotentWrite(`{}`)
		require.NoError(t, s.writer.Admit(t.Context(), first))
		s.accepted(first)
		s.expect(idempotentWrite(`{}`), string(leaseclient.CodeOutcomeUnknown))
		s.expect(idempotentWrite(`{"other":1}`), string(leaseclient.CodeIdempotencyConflict))
		if calls := s.requests(); strings.Contains(calls, "PUT") {
			t.Errorf("CouchDB has got %s", calls)
		}
		s.gate.End(first.Accepted, s.settle(first.Accepted))
		s.expect(idempotentWrite(`{}`), "Created")
	})
}

func TestRepetitionReplacesTheBarrierOfAnEarlierAttempt(t *testing.T) {
	withFixture(t, func(t *testing.T, s *fixture) {
		s.writer.MaxPayload, s.writer.Pending = 1, nil
		rev := s.stored("doc")
		update := func() *Write {
			x := idempotentWrite(`{"v":"new"}`)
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

// TestCommitLogDecidesBetweenRequestsWithOneIdempotencyKey lets both requests reach the gate together.
func TestCommitLogDecidesBetweenRequestsWithOneIdempotencyKey(t *testing.T) {
	docs := [2]string{`{"v":"first"}`, `{"v":"second"}`}
	for winner := range docs {
		withFixture(t, func(t *testing.T, s *fixture) {
			writes := [2]*Write{idempotentWrite(docs[0]), idempotentWrite(docs[1])}
			for _, x := range writes {
				require.NoError(t, s.writer.Admit(t.Context(), x))
			}
			x := writes[winner]
			s.accepted(x)
			s.gate.End(x.Accepted, s.settle(x.Accepted))
			s.expect(idempotentWrite(docs[1-winner]), string(leaseclient.CodeIdempotencyConflict))
			s.expect(idempotentWrite(docs[winner]), "Created")
		})
	}
}
