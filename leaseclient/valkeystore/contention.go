package valkeystore

import (
	"context"
	"strings"

	"github.com/starintel/fencerider/leaseclient"
)

// contentionPrefix starts a pub/sub message which announces that a process is waiting for a lock.
// Older versions ignore these messages.
const contentionPrefix = "contended "

// ReportContention notifies all callers of [Store.WatchContention] that waiter is waiting for a
// lock. The message isn't stored and can be lost, so the waiter should repeat it periodically.
func (s *Store) ReportContention(ctx context.Context, lockKey, waiter string) error {
	const op = "report contention"
	ctx, cancel := context.WithTimeout(ctx, s.opts.CallTimeout)
	defer cancel()
	client, err := s.connect(ctx)
	if err == nil {
		message := contentionPrefix + lockKey + " " + waiter
		err = client.Do(ctx, client.B().Publish().Channel(s.keys.notices()).Message(message).Build()).Error()
	}
	if err != nil {
		return unavailable(op, err)
	}
	return nil
}

// WatchContention is like [Store.Watch], but also calls onContention whenever any process calls
// [Store.ReportContention].
func (s *Store) WatchContention(ctx context.Context, onNotice func(leaseclient.Notice), onContention func(lockKey, waiter string)) error {
	return s.watch(ctx, watchHandlers{notice: onNotice, contention: onContention})
}

// parseContention parses a message published by [Store.ReportContention].
func parseContention(message string) (lockKey, waiter string, ok bool) {
	rest, ok := strings.CutPrefix(message, contentionPrefix)
	if !ok {
		return "", "", false
	}
	return strings.Cut(rest, " ")
}
