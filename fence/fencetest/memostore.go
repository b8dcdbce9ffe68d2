package fencetest

import (
	"context"
	"sync"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// MemoStore is an in-memory fake of the lease store's memos, which are strings stored by scope and
// name. Unlike real memos, these never expire by themselves. It is safe for concurrent use.
type MemoStore struct {
	// Gate, if set, is the fake gate in which [MemoStore.Outcome] looks up commit outcomes.
	Gate *Gate

	mu    sync.Mutex
	memos map[[2]string]string
}

// Memo returns the text stored under scope and name, or an empty string if nothing is stored.
func (m *MemoStore) Memo(ctx context.Context, scope, name string) (string, error) {
	return m.KeepMemo(ctx, scope, name, "", 0)
}

// HasMemos reports whether any memo is stored in scope.
func (m *MemoStore) HasMemos(_ context.Context, scope string) (bool, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for key, text := range m.memos {
		if key[0] == scope && text != "" {
			return true, nil
		}
	}
	return false, nil
}

// KeepMemo stores text under scope and name, unless a memo already exists there. It returns the
// previous text.
func (m *MemoStore) KeepMemo(ctx context.Context, scope, name, text string, keep time.Duration) (string, error) {
	return m.ReplaceMemo(ctx, scope, name, "", text, keep)
}

// ReplaceMemo stores text under scope and name if the current text is empty or equals old. It
// returns the previous text.
func (m *MemoStore) ReplaceMemo(_ context.Context, scope, name, old, text string, _ time.Duration) (string, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.memos == nil {
		m.memos = make(map[[2]string]string)
	}
	earlier := m.memos[[2]string{scope, name}]
	if earlier == "" || earlier == old {
		m.memos[[2]string{scope, name}] = text
	}
	return earlier, nil
}

// Expire deletes all memos, as if they had expired.
func (m *MemoStore) Expire() {
	m.mu.Lock()
	defer m.mu.Unlock()
	clear(m.memos)
}

// Outcome returns the outcome that m.Gate recorded for a commit, or an empty outcome if m.Gate is
// nil.
func (m *MemoStore) Outcome(_ context.Context, _, commitID string) (leaseclient.Outcome, error) {
	if m.Gate == nil {
		return "", nil
	}
	o, _ := m.Gate.Outcome(commitID)
	return o, nil
}
