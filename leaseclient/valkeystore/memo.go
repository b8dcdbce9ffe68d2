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
	// maxMemos bounds the memos of one scope. The memo that expires first makes room for a new one.
	maxMemos = 2 * maxOutcomes
	// maxMemoBytes bounds the name and the text of a memo together.
	maxMemoBytes = 8 << 10
)

// Memo returns the text that [Store.KeepMemo] has stored under a name, or "".
func (s *Store) Memo(ctx context.Context, scope, name string) (string, error) {
	return s.KeepMemo(ctx, scope, name, "", time.Millisecond)
}

// KeepMemo stores a short text for all sidecars of the namespace, unless the name has a text already.
// It returns that earlier text. In both cases the memo is kept for the given time from this call on,
// so the call may be repeated. A scope holds 20,000 memos of up to 8 KiB.
func (s *Store) KeepMemo(ctx context.Context, scope, name, text string, keep time.Duration) (string, error) {
	return s.ReplaceMemo(ctx, scope, name, "", text, keep)
}

// ReplaceMemo is [Store.KeepMemo], except that it also replaces a stored text that equals old.
func (s *Store) ReplaceMemo(ctx context.Context, scope, name, old, text string, keep time.Duration) (string, error) {
	if len(name)+len(text) > maxMemoBytes || keep < time.Millisecond {
		return "", &leaseclient.InvalidError{Field: "memo", Reason: fmt.Sprintf("must have at most %d bytes, and be kept for 1 ms or more", maxMemoBytes)}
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

// HasMemos reports whether a scope has a memo under any name.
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

// scopeKey hashes a scope into a lock key, which selects the shard and names the keys.
func scopeKey(scope string) string {
	digest := sha256.Sum256([]byte(scope))
	return leaseclient.LockKeyPrefix + base64.RawURLEncoding.EncodeToString(digest[:])
}

// Outcome returns the outcome of a commit. It is [leaseclient.OutcomeUnknown] while the commit is
// open, and empty if the log has no record of it. Commits with [leaseclient.Commit].Once may have no
// record.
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
