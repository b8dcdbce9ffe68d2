package valkeystore

import (
	"context"
	"strings"

	"github.com/starintel/fencerider/leaseclient"
)

// contentionPrefix begins a message on the channel of notices that reports contention. Earlier releases ignore such a message.
const contentionPrefix = "contended "

// ReportContention tells all callers of [Store.WatchContention] that a process waits for a lock. Nothing is stored, and
// the message can get lost, so the waiter repeats it.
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

// WatchContention is [Store.Watch], and also calls onContention for each call of [Store.ReportContention] in any process.
func (s *Store) WatchContention(ctx context.Context, onNotice func(leaseclient.Notice), onContention func(lockKey, waiter string)) error {
	return s.watch(ctx, watchHandlers{notice: onNotice, contention: onContention})
}

// parseContention reads a message of [Store.ReportContention].
func parseContention(message string) (lockKey, waiter string, ok bool) {
	rest, ok := strings.CutPrefix(message, contentionPrefix)
	if !ok {
		return "", "", false
	}
	return strings.Cut(rest, " ")
}
