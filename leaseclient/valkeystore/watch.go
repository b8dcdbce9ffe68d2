package valkeystore

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/valkey-io/valkey-go"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/retry"
)

// These are the initial and maximum backoff delays for resubscribing after a subscription fails.
const (
	watchFirst = 50 * time.Millisecond
	watchMax   = 2 * time.Second
)

// Watch implements [leaseclient.Watcher].
func (s *Store) Watch(ctx context.Context, f func(leaseclient.Notice)) error {
	return s.watch(ctx, watchHandlers{notice: f, contention: func(string, string) {}})
}

// watchHandlers receive the messages of a subscription.
type watchHandlers struct {
	notice     func(leaseclient.Notice)
	contention func(lockKey, waiter string)
	// instance is the subscribing process's name. It is set only for [Store.WatchAs].
	instance string
}

// watch subscribes to lease notices, and resubscribes with backoff after failures, until ctx is
// done or the store is closed.
func (s *Store) watch(ctx context.Context, f watchHandlers) error {
	backoff := retry.Backoff{First: watchFirst, Max: watchMax}
	for {
		subscribed := s.watchOnce(ctx, f)
		if s.closed.Load() {
			return errors.New("watch leases: the lease store client is closed")
		}
		if subscribed {
			backoff.Reset()
		}
		if !backoff.Wait(ctx) {
			return ctx.Err()
		}
	}
}

// watchOnce subscribes to lease notices and passes them to f until the subscription fails or ctx is
// done. It reports whether the subscription was established.
func (s *Store) watchOnce(ctx context.Context, f watchHandlers) (subscribed bool) {
	client, err := s.connect(ctx)
	c := s.client.Load()
	if err != nil || c == nil || c.client != client {
		return false
	}
	select {
	case s.dedicated <- struct{}{}:
		defer func() { <-s.dedicated }()
	case <-ctx.Done():
		return false
	}
	dedicated, release := client.Dedicate()
	defer release()
	// valkey-go calls the message hook from its reader goroutine. mu and over ensure that f's
	// handlers are never called after watchOnce has returned.
	var mu sync.Mutex
	over := false
	pass := func(handle func()) {
		mu.Lock()
		defer mu.Unlock()
		if !over {
			handle()
		}
	}
	broken := dedicated.SetPubSubHooks(valkey.PubSubHooks{
		OnMessage: func(m valkey.PubSubMessage) {
			if n, ok := parseNotice(m.Message); ok {
				s.recordNotice(n)
				pass(func() { f.notice(n) })
			} else if lockKey, waiter, ok := parseContention(m.Message); ok {
				pass(func() { f.contention(lockKey, waiter) })
			} else if n, ok := parseWakeup(m.Message); ok {
				pass(func() { f.notice(n) })
			}
		},
	})
	defer func() {
		mu.Lock()
		defer mu.Unlock()
		over = true
	}()
	subscribe, cancel := context.WithTimeout(ctx, s.opts.CallTimeout)
	err = dedicated.Do(subscribe, dedicated.B().Subscribe().Channel(s.keys.notices()).Build()).Error()
	// Skip the per-sidecar channels in a cluster. Each node counts only its own subscribers, so a
	// script can't tell whether it is safe to notify just one sidecar.
	if err == nil && f.instance != "" && client.Mode() != valkey.ClientModeCluster {
		err = s.subscribeAs(subscribe, dedicated, f.instance)
	}
	cancel()
	if err != nil {
		return false
	}
	// Report a gap, because any notices published before the subscription started were missed.
	pass(func() { f.notice(leaseclient.Notice{Gap: true}) })
	select {
	case <-broken: //nolint:errcheck // The caller resubscribes regardless of the error.
	case <-c.retired:
	case <-ctx.Done():
	case <-s.ctx.Done():
	}
	return true
}

// restartNotice is the message that scripts/record_restart.lua publishes when it detects that a shard's
// server has restarted or failed over. Older versions ignore it.
const restartNotice = "restarted"

// parseNotice parses a message published by notify in scripts/lib/history.lua. A shard restart
// message is returned as a Gap notice, because other notices may have been missed.
func parseNotice(text string) (leaseclient.Notice, bool) {
	if text == restartNotice {
		return leaseclient.Notice{Gap: true}, true
	}
	p := strings.Split(text, " ")
	if len(p) != 5 || p[0] != "1" {
		return leaseclient.Notice{}, false
	}
	n := leaseclient.Notice{LockKey: p[2], LeaseID: p[3], State: leaseclient.StateReleased}
	switch p[1] {
	case "released":
	case "force_release":
		n.Forced = true
	case "revoke":
		n.Forced, n.State = true, leaseclient.StateRevoked
	default:
		return leaseclient.Notice{}, false
	}
	token, err := strconv.ParseUint(p[4], 10, 64)
	if err != nil {
		return leaseclient.Notice{}, false
	}
	if _, err := leaseclient.ParseLockKey(n.LockKey); err != nil {
		return leaseclient.Notice{}, false
	}
	n.Token = token
	return n, true
}
