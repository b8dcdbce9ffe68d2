package valkeystore

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestMemoKeepsItsFirstTextForItsTime(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	keep := func(scope, name, text string, d time.Duration, want string) {
		t.Helper()
		if got, err := f.KeepMemo(t.Context(), scope, name, text, d); err != nil || got != want {
			t.Fatalf("%s of %s was %q, want %q: %v", name, scope, got, want, err)
		}
	}
	keep("a", "stays", "first\ntext", time.Hour, "")
	keep("a", "stays", "second", time.Hour, "first\ntext")
	keep("b", "stays", "other scope", time.Hour, "")
	keep("a", "ends", "old", time.Millisecond, "")
	for end := soon(); ; {
		got, err := f.Memo(t.Context(), "a", "ends")
		if err != nil || time.Now().After(end) {
			t.Fatalf("the memo does not end: %v", err)
		}
		if got == "" {
			break
		}
	}
	keep("a", "ends", "new", time.Hour, "")
	if got, err := f.Memo(t.Context(), "a", "stays"); assert.NoError(t, err, "%q", got) {
		assert.Equal(t, "first\ntext", got)
	}
	_, err := f.KeepMemo(t.Context(), "a", "long", strings.Repeat("x", maxMemoBytes), time.Hour)
	wantCode(t, err, leaseclient.CodeInvalid)
}

func TestMemoIsReplacedOnlyWhereItHasTheOldText(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	for _, step := range []struct{ old, text, was string }{
		{"none", "first", ""}, {"other", "second", "first"}, {"first", "third", "first"}, {"", "fourth", "third"}, {"", "", "third"},
	} {
		if got, err := f.ReplaceMemo(t.Context(), "a", "name", step.old, step.text, time.Hour); err != nil || got != step.was {
			t.Fatalf("before %q the memo has %q, want %q: %v", step.text, got, step.was, err)
		}
	}
}

func TestScopeHasMemosUntilItsLastOneEnds(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	has := func(scope string) bool {
		some, err := f.HasMemos(t.Context(), scope)
		require.NoError(t, err)
		return some
	}
	keep := func(scope, name string, d time.Duration) {
		_, err := f.KeepMemo(t.Context(), scope, name, "text", d)
		require.NoError(t, err)
	}
	assert.False(t, has("long"), "before the first memo")

	keep("long", "stays", time.Hour)
	keep("long", "ends", time.Millisecond)
	keep("short", "ends", time.Millisecond)

	leasetest.Eventually(t, "the scope is empty", func() bool { return !has("short") })
	assert.True(t, has("long"), "after the end of its latest memo")
}

func TestOutcomeOfCommitsThatAreOpenEndedOrAbsent(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	l := f.acquire(t, testIdentity("outcome"), "a").Lease
	f.begin(t, l, "open", "ended")
	f.end(t, l, "", leaseclient.OutcomeRefused, "ended")
	for id, want := range map[string]leaseclient.Outcome{"open": leaseclient.OutcomeUnknown, "ended": leaseclient.OutcomeRefused, "absent": ""} {
		if got, err := f.Outcome(t.Context(), l.LockKey, commit(id).ID); assert.NoError(t, err, "%s: %q", id, got) {
			assert.Equal(t, want, got, id)
		}
	}
}
