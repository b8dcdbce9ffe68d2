package valkeystore

import (
	"context"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"strconv"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

const (
	// maxMemos limits the number of memos in one scope. When a scope is full, the memo that expires
	// soonest is evicted.
	maxMemos = 2 * maxOutcomes
	// maxMemoBytes limits the combined size of a memo's name and text.
	maxMemoBytes = 8 << 10
)

// Memo returns the text that [Store.KeepMemo] stored under name in scope, or "" if there is none.
func (s *Store) Memo(ctx context.Context, scope, name string) (string, error) {
	return s.KeepMemo(ctx, scope, name, "", time.Millisecond)
}

// KeepMemo stores a memo: a short, expiring text that all sidecars in the namespace can read. If a
// memo with that name already exists in scope, its text is left unchanged and returned. Either way,
// the memo's TTL is reset to keep, so the call is safe to retry. A scope holds up to 20,000 memos
// of up to 8 KiB each.
func (s *Store) KeepMemo(ctx context.Context, scope, name, text string, keep time.Duration) (string, error) {
	return s.ReplaceMemo(ctx, scope, name, "", text, keep)
}

// ReplaceMemo is like [Store.KeepMemo], but also overwrites an existing memo if its text equals
// old.
func (s *Store) ReplaceMemo(ctx context.Context, scope, name, old, text string, keep time.Duration) (string, error) {
	if len(name)+len(text) > maxMemoBytes || keep < time.Millisecond {
		return "", &leaseclient.InvalidError{
			Field: "memo", Reason: fmt.Sprintf("must be at most %d bytes and have a TTL of at least 1 ms", maxMemoBytes),
		}
	}
	a, err := s.read(ctx, call{
		op: "use memo", script: scripts.memo, lockKey: scopeKey(scope), success: "memo",
		args: func(*layout, int) []string { return []string{name, text, millis(keep), strconv.Itoa(maxMemos), old} },
	})
	if err != nil {
		return "", err
	}
	return a.first(), nil
}

// HasMemos reports whether scope contains any memos.
func (s *Store) HasMemos(ctx context.Context, scope string) (bool, error) {
	a, err := s.read(ctx, call{
		op: "use memo", script: scripts.memos, lockKey: scopeKey(scope), success: "memo",
		args: func(*layout, int) []string { return nil },
	})
	if err != nil {
		return false, err
	}
	return a.first() != "", nil
}

// scopeKey hashes a memo scope into the form of a lock key. The result determines the shard and the
// names of the Valkey keys that hold the scope's memos.
func scopeKey(scope string) string {
	digest := sha256.Sum256([]byte(scope))
	return leaseclient.LockKeyPrefix + base64.RawURLEncoding.EncodeToString(digest[:])
}

// Outcome returns the outcome of a commit. It returns [leaseclient.OutcomeUnknown] if the commit
// hasn't finished, and an empty outcome if the store has no record of the commit. Commits with
// [leaseclient.Commit].Once set aren't always recorded.
func (s *Store) Outcome(ctx context.Context, lockKey, commitID string) (leaseclient.Outcome, error) {
	a, err := s.read(ctx, call{
		op: "read outcome", script: scripts.outcome, lockKey: lockKey, success: "outcome",
		args: func(*layout, int) []string { return []string{commitID} },
	})
	if err != nil {
		return "", err
	}
	return leaseclient.Outcome(a.first()), nil
}
