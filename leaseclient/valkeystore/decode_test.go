package valkeystore

import (
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

// batchRow returns the log entry of a batch at position 7, and its commits.
func batchRow(n int) (logRow, []leaseclient.Commit) {
	r := leaseclient.BeginRequest{Attempt: "w:1", Ref: leaseclient.Ref{LeaseID: "lease_1", ExecutionID: "execution_1", TraceID: "trace_1"}}
	for i := range n {
		c := commit(strconv.Itoa(i))
		if i%3 == 1 {
			c.Target, c.Effect = "", nil
		}
		r.Commits = append(r.Commits, c)
	}
	b := newBatch(r)
	return logRow{id: b.id, text: "1 7 3 10 20 30 " + b.text, payload: b.payload}, r.Commits
}

func TestBatchIsReadAsTheCommitsThatWereWritten(t *testing.T) {
	t.Parallel()
	for _, n := range []int{1, 2, 3, MaxBatch} {
		row, commits := batchRow(n)
		entries, err := parseEntries(row)
		require.NoError(t, err, "%d commits", n)
		require.Len(t, entries, n)
		for i, e := range entries {
			require.Equal(t, commits[i], e.Commit)
			require.EqualValues(t, 7+i, e.Seq, "the position")
		}
	}
}

func TestCorruptBatchYieldsNoCommit(t *testing.T) {
	t.Parallel()
	sound, _ := batchRow(2)
	text := func(count string) logRow {
		return logRow{id: sound.id, text: strings.TrimSuffix(sound.text, "2") + count, payload: sound.payload}
	}
	// The header of a commit has its id, its trace, the sizes of its effect and its target, and the target.
	effect := func(second string) logRow {
		return logRow{id: sound.id, text: sound.text, payload: "a t 1 1 x" + second}
	}
	_, err := parseEntries(effect("b t 1 1 yAB"))
	require.ErrorIs(t, err, errPayloadMismatch, "a batch in which only the digest is wrong")
	for name, row := range map[string]logRow{
		"no count":                    text("x"),
		"no commits":                  {text: text("0").text},
		"too many commits":            func() logRow { row, _ := batchRow(MaxBatch + 1); return row }(),
		"fewer outcomes than commits": text("2 c"),
		"a missing header":            effect(""),
		"an effect of no size":        effect("b t x 1 yA"),
		"an effect of negative size":  effect("b t -1 1 yA"),
		"a target of no size":         effect("b t 1 x AB"),
		"a target of negative size":   effect("b t 1 -1 yAB"),
		"a target beyond the end":     effect("b t 1 4 yAB"),
		"an effect beyond the end":    effect("b t 2 1 yAB"),
		"bytes after the last effect": effect("b t 1 1 yABC"),
	} {
		entries, err := parseEntries(row)
		assert.ErrorIs(t, err, errCorruptBatch, name)
		assert.Empty(t, entries, name)
	}
}

// A receipt comes back from the caller. One that does not fit must not end another commit of a batch.
func TestOnlyAMatchingReceiptEndsACommitOfABatch(t *testing.T) {
	t.Parallel()
	ending := func(attempt, receipt string) leaseclient.Ending {
		return leaseclient.Ending{ID: "commit_1", Outcome: leaseclient.OutcomeConfirmed, Attempt: attempt, Receipt: receipt, Forget: true}
	}
	first := ending("w:1", "2 w:1 2 0")
	for _, odd := range []leaseclient.Ending{
		ending("w:2", "2 w:1 2 1"), ending("w:1", "2 w:1 3 1"),
		ending("w:2", "2 w:2 2"), ending("w:2", "2 w:2 x 0"), ending("w:2", "2 w:2 2 x"),
		ending("w:2", "2 w:2 2 2"), ending("w:2", "2 w:2 2 -1"), ending("w:2", fmt.Sprint("2 w:2 ", MaxBatch+1, " 0")),
	} {
		grouped := groupByBatch([]leaseclient.Ending{first, odd})
		assert.Equal(t, []string{"w:1", "c-"}, grouped.batches, "%+v", odd)
		assert.Equal(t, []leaseclient.Ending{odd}, grouped.rest, "the endings that the store checks one by one")
	}
	last := ending("w:1", fmt.Sprint("2 w:1 ", MaxBatch, " ", MaxBatch-1))
	assert.Empty(t, groupByBatch([]leaseclient.Ending{last}).rest, "the last commit of the largest batch")
}

func TestReplyToABeginNamesEachRepeatedCommitOnce(t *testing.T) {
	t.Parallel()
	repeated := func(numbers ...string) error {
		a := &reply{rest: []string{"7", "20", "30", "0"}}
		for _, number := range numbers {
			a.rest = append(a.rest, number, "5", "10", "20", "30", "")
		}
		_, err := decodeBegun(a, 3, []string{"first", "second"})
		return err
	}
	require.NoError(t, repeated("2", "1"))
	for _, numbers := range [][]string{{"0"}, {"3"}, {"1", "1"}, {"x"}} {
		wantCode(t, repeated(numbers...), leaseclient.CodeOutcomeUnknown)
	}
}

func TestReplyWithAnotherLeaseGrantsNothing(t *testing.T) {
	t.Parallel()
	forger, through := throughForger(t)
	f := newFixture(t, through)
	l, other := f.acquire(t, testIdentity("asked-for"), "one").Lease, f.acquire(t, testIdentity("other"), "one").Lease
	for _, swap := range [][2]string{{l.LeaseID, other.LeaseID}, {l.LockKey, other.LockKey}, {l.TargetID, other.TargetID}, {"active", "asleep"}} {
		forger.set(func(to replyKind, texts []string) []byte {
			if to.code != "lease_renewed" {
				return nil
			}
			for i := range texts {
				texts[i] = strings.ReplaceAll(texts[i], swap[0], swap[1])
			}
			return array(texts...)
		})
		_, err := f.Renew(t.Context(), renewRequest(l))
		wantCode(t, err, leaseclient.CodeOutcomeUnknown)
	}
}

func TestNumberOfAReplyIsOneThatLuaCanHold(t *testing.T) {
	t.Parallel()
	for text, valid := range map[string]bool{"0": true, "9007199254740991": true, "9007199254740992": false, "-1": false, "1.5": false, "": false} {
		v := replyReader{left: []string{text}}
		v.number()
		assert.Equal(t, valid, v.end() == nil, "%q", text)
	}
}
