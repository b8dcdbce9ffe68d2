package nemesis

import (
	"context"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence"
)

// commitLogs has the ids of the open commits of each target whose log could be read.
type commitLogs map[string][]string

// commitLogs reads the logs of all targets that workers have asked for. A log that cannot be read excuses nothing.
func (c *campaign) commitLogs() commitLogs {
	store, err := c.reader()
	if err != nil {
		return nil
	}
	defer store.Close()
	c.mu.Lock()
	targets := slices.Collect(maps.Keys(c.asked))
	c.mu.Unlock()
	logs := commitLogs{}
	for _, key := range targets {
		log, err := store.LoggedOf(context.Background(), c.identity(key).LockKey())
		if err != nil {
			continue
		}
		logs[key] = nil
		for _, e := range log.Entries {
			logs[key] = append(logs[key], e.ID)
		}
	}
	return logs
}

// revivedIn returns the commits that are open after a loss, although they had ended before it.
func (before commitLogs) revivedIn(after commitLogs) (ids []string) {
	for key, open := range before {
		for _, id := range after[key] {
			if !slices.Contains(open, id) {
				ids = append(ids, id)
			}
		}
	}
	return ids
}

// lostItsRefusal reports whether a write may arrive late, because the store has lost the record that it was refused or
// withdrawn. name is the body of a message, or the id of a document.
func (h *history) lostItsRefusal(commitID, name string) bool {
	revived := slices.ContainsFunc(h.Losses, func(l loss) bool { return slices.Contains(l.Revived, commitID) })
	return revived && !slices.ContainsFunc(h.Writes, func(w write) bool { return w.ID == name && w.Outcome == acknowledged })
}

func TestOnlyFinishedCommitsCountAsRevived(t *testing.T) {
	t.Parallel()
	before := commitLogs{"busy": {"open"}, "idle": nil}
	after := commitLogs{"busy": {"ended1", "open"}, "idle": {"ended2"}, "unread": {"unknown"}}

	assert.ElementsMatch(t, []string{"ended1", "ended2"}, before.revivedIn(after))
}

func TestLateWriteIsAllowedOnlyIfStoreLostItsRefusal(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		revived, outcome string
		violations       int
	}{
		"its ending is lost":             {"c9", unknown, 0},
		"another ending is lost":         {"c8", unknown, 1},
		"its worker was told of success": {"c9", acknowledged, 1},
	} {
		h := validHistory()
		h.Losses = []loss{{Revived: []string{tc.revived}}}
		h.Writes = append(h.Writes, write{ID: "late", Outcome: tc.outcome})
		h.Messages[2].Body, h.Messages[2].Headers[fence.HeaderCommitID] = []byte("late"), "c9"
		h.Revisions = append(h.Revisions, revisionSeen{Doc: "late", Stamp: fence.Stamp{LockKey: "lock", Token: 1, CommitID: "c9"}})

		assert.Len(t, checkMessageOrder(h), tc.violations, name)
		assert.Len(t, checkDocumentOrder(h), tc.violations, name)
	}
}

func TestRepeatedTokenIsViolationEvenAfterRestart(t *testing.T) {
	t.Parallel()
	h := validHistory()
	h.Grants = append(h.Grants, grant{Target: "t", Lease: "unused", Token: 2, Call: 8 * time.Millisecond, Return: 8 * time.Millisecond})

	h.Losses = []loss{{At: 9 * time.Millisecond}}
	assert.Empty(t, checkTokensIncrease(h), "keys were deleted in a running store")

	h.Losses[0].Restart = true
	assert.NotEmpty(t, checkTokensIncrease(h))
}
