package fencetest

import (
	"context"
	"sync"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// MemoStore keeps memos as the lease store does, except that none expires. It is safe for concurrent use.
type MemoStore struct {
	// Gate, when set, knows the outcomes of commits.
	Gate *Gate

	mu    sync.Mutex
	memos map[[2]string]string
}

// Memo returns the text that is kept under a name.
func (m *MemoStore) Memo(ctx context.Context, scope, name string) (string, error) {
	return m.KeepMemo(ctx, scope, name, "", 0)
}

// HasMemos reports whether a scope has a text under any name.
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

// KeepMemo keeps a text, unless the name has one. It returns the earlier text.
func (m *MemoStore) KeepMemo(ctx context.Context, scope, name, text string, keep time.Duration) (string, error) {
	return m.ReplaceMemo(ctx, scope, name, "", text, keep)
}

// ReplaceMemo keeps a text, unless the name has another one than old. It returns the earlier text.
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

// Expire forgets all memos.
func (m *MemoStore) Expire() {
	m.mu.Lock()
	defer m.mu.Unlock()
	clear(m.memos)
}

// Outcome returns how a commit has ended at the gate.
func (m *MemoStore) Outcome(_ context.Context, _, commitID string) (leaseclient.Outcome, error) {
	if m.Gate == nil {
		return "", nil
	}
	o, _ := m.Gate.Outcome(commitID)
	return o, nil
}
