package roster

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"slices"
	"strings"
	"time"

	"github.com/starintel/fencerider/leaseclient/retry"
)

// A full report omits a sidecar's youngest jobs. To cancel such a job, a command adds a hash of the
// job's key to one memo in the lease store. Each sidecar whose report is full polls that memo, adds
// the items of the requested keys before any others, and confirms the hashes in
// [Activity.Requested].

const (
	requestScope = "roster"
	requestName  = "requested keys"
	// requestLifetime is how long the memo lasts after the latest request.
	requestLifetime = 2 * time.Minute
	// maxRequestedKeys bounds the memo. A new request displaces the oldest one.
	maxRequestedKeys = 64
	keyHashBytes     = 8
	// RequestTimeout bounds the wait for the sidecars that have to include a key.
	RequestTimeout = 5 * time.Second
	// confirmationInterval is the pause between two reads of the reports during that wait.
	confirmationInterval = 400 * time.Millisecond
)

// MemoReader reads the memos of the lease store.
type MemoReader interface {
	Memo(ctx context.Context, scope, name string) (string, error)
}

// Requester reads reports, and stores the requests for keys.
type Requester interface {
	Reader
	MemoReader
	ReplaceMemo(ctx context.Context, scope, name, old, text string, keep time.Duration) (string, error)
}

// RequestKeys waits until the reports of the relevant sidecars include all items of some keys, for
// at most [RequestTimeout]. It writes nothing unless one of those reports may omit an item.
// [Sidecar.Includes] tells the caller whether a sidecar has complied.
func RequestKeys(ctx context.Context, store Requester, keys []string, isRelevant func(Sidecar) bool) {
	ctx, cancel := context.WithTimeout(ctx, RequestTimeout)
	defer cancel()
	mayOmitKey := func(s Sidecar) bool { return isRelevant(s) && !s.Includes(keys) }
	for {
		list, err := readShards(ctx, store)
		if err != nil || !slices.ContainsFunc(list.Sidecars, mayOmitKey) {
			return
		}
		addRequests(ctx, store, keys)
		if !retry.Sleep(ctx, confirmationInterval) {
			return
		}
	}
}

// addRequests adds keys to the memo. It has no effect if the store fails, or if another command
// changes the memo at the same time, so the caller repeats it.
func addRequests(ctx context.Context, store Requester, keys []string) {
	stored, err := store.Memo(ctx, requestScope, requestName)
	if err != nil {
		return
	}
	hashes := strings.Fields(stored)
	for _, key := range keys {
		if hash := hashOfKey(key); !slices.Contains(hashes, hash) {
			hashes = append(hashes, hash)
		}
	}
	_, _ = store.ReplaceMemo(ctx, requestScope, requestName, stored, strings.Join(latestRequests(hashes), " "), requestLifetime)
}

// readRequests returns the hashes of the requested keys.
func readRequests(ctx context.Context, store MemoReader) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, checkInterval)
	defer cancel()
	stored, err := store.Memo(ctx, requestScope, requestName)
	return latestRequests(strings.Fields(stored)), err
}

func latestRequests(hashes []string) []string { return hashes[max(0, len(hashes)-maxRequestedKeys):] }

// hashOfKey keeps the memo small, and keeps one owner's keys out of the reports of another.
func hashOfKey(key string) string {
	sum := sha256.Sum256([]byte(key))
	return hex.EncodeToString(sum[:keyHashBytes])
}

// Includes reports whether the sidecar's report is certain to have all items of some keys.
func (s Sidecar) Includes(keys []string) bool {
	isMissing := func(key string) bool { return !slices.Contains(s.Requested, hashOfKey(key)) }
	return s.Omitted == 0 || !slices.ContainsFunc(keys, isMissing)
}

// requestedFirst returns the items with those of the requested keys first, and the number of those.
func (s Sidecar) requestedFirst() (items []Item, requested int) {
	if len(s.Requested) == 0 {
		return s.Items, 0
	}
	var others []Item
	for _, item := range s.Items {
		if slices.Contains(s.Requested, hashOfKey(item.Identity.TargetID)) {
			items = append(items, item)
		} else {
			others = append(others, item)
		}
	}
	return append(items, others...), len(items)
}
