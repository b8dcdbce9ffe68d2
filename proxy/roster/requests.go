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

// A full roster report omits the sidecar's newest jobs. To find such a job so that it can be
// cancelled, a command adds the hash of the job's key to a shared memo (a small, expiring value in
// the lease store). Every sidecar whose report is full polls this memo, gives the requested keys
// priority in its report, and confirms their hashes in [Activity.Requested].

const (
	requestScope = "roster"
	requestName  = "requested keys"
	// requestLifetime is how long the list of requested keys is kept in the store after the last
	// request.
	requestLifetime = 2 * time.Minute
	// maxRequestedKeys limits how many keys can be requested at once. Beyond the limit, a new
	// request evicts the oldest.
	maxRequestedKeys = 64
	keyHashBytes     = 8
	// RequestTimeout is how long [RequestKeys] waits for sidecars to add the requested keys to
	// their reports.
	RequestTimeout = 5 * time.Second
	// confirmationInterval is how often [RequestKeys] rereads the reports while it waits.
	confirmationInterval = 400 * time.Millisecond
)

// MemoReader reads memos, which are small, expiring values in the lease store.
type MemoReader interface {
	Memo(ctx context.Context, scope, name string) (string, error)
}

// Requester is the part of the lease store that [RequestKeys] uses to read reports and to store the
// requested keys.
type Requester interface {
	Reader
	MemoReader
	ReplaceMemo(ctx context.Context, scope, name, old, text string, keep time.Duration) (string, error)
}

// RequestKeys asks sidecars whose reports are full to include all items for the given keys. It
// waits up to [RequestTimeout] for the sidecars selected by isRelevant to do so, and writes nothing
// if their reports already cover the keys. Use [Sidecar.Includes] afterward to check whether a
// sidecar has complied.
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

// addRequests adds keys to the list of requested keys in the store. It silently does nothing if the
// store fails or another command updates the list concurrently, so the caller must retry.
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

// readRequests returns the hashes of the keys that full reports have been asked to include.
func readRequests(ctx context.Context, store MemoReader) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, checkInterval)
	defer cancel()
	stored, err := store.Memo(ctx, requestScope, requestName)
	return latestRequests(strings.Fields(stored)), err
}

func latestRequests(hashes []string) []string { return hashes[max(0, len(hashes)-maxRequestedKeys):] }

// hashOfKey returns the hash by which a key is requested. Hashing keeps the list of requests small,
// and prevents one principal's keys from appearing in another principal's reports.
func hashOfKey(key string) string {
	sum := sha256.Sum256([]byte(key))
	return hex.EncodeToString(sum[:keyHashBytes])
}

// Includes reports whether the sidecar's report is guaranteed to contain every item for the given
// keys.
func (s Sidecar) Includes(keys []string) bool {
	isMissing := func(key string) bool { return !slices.Contains(s.Requested, hashOfKey(key)) }
	return s.Omitted == 0 || !slices.ContainsFunc(keys, isMissing)
}

// requestedFirst returns the report's items, reordered so that the items for requested keys come
// first, and the number of those items.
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
