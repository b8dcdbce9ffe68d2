package valkeystore

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/valkey-io/valkey-go"
)

// followEvery is the minimum interval at which readiness checks look for a new primary.
const followEvery = 10 * time.Second

// tooFewReplicasText is the message that scripts return when they refuse a lease or commit because
// too few replicas are in sync with the primary.
const tooFewReplicasText = "too few replicas are near the primary"

// errUnconfirmed is wrapped by the error for a write that too few replicas acknowledged. Its text
// forms the end of that error's message.
var errUnconfirmed = errors.New("acknowledged the write in time")

// lacksReplicas reports whether a call failed because the primary has too few replicas. That can be
// a sign that one of the replicas has been promoted.
func lacksReplicas(a *reply, err error) bool {
	if err != nil {
		e, replied := errors.AsType[*valkey.ValkeyError](err)
		return errors.Is(err, errUnconfirmed) || replied && strings.HasPrefix(e.Error(), "NOREPLICAS ")
	}
	return a.code == "lacks_replicas" || a.code == "unavailable" && a.first() == tooFewReplicasText
}

// recordFirstServer remembers the run_id of the first server that client reached. The value is
// never overwritten, because some of the client's connections may stay connected to that first
// server.
func (s *Store) recordFirstServer(client valkey.Client, runID string) {
	if c := s.client.Load(); c != nil && c.client == client {
		c.server.CompareAndSwap(nil, &runID)
	}
}

// identifyServer looks up and records the run_id of the server that client is connected to, if it
// isn't known yet. Without the run_id, [Store.followPrimary] would replace the client
// unnecessarily, and notices can be missed during a replacement. If INFO fails, the next preflight
// check tries again.
func (s *Store) identifyServer(ctx context.Context, client valkey.Client) {
	c := s.client.Load()
	unknown := c != nil && c.server.Load() == nil
	if !unknown || !s.clientOption.ForceSingleClient {
		return
	}
	if info, err := serverInfo(ctx, client); err == nil {
		s.recordFirstServer(client, info["run_id"])
	}
}

// followPrimary checks in the background whether the configured host name now resolves to a
// different primary, and switches to that primary if so. After a failover, the old primary can keep
// serving existing connections, so only a new connection reveals the change. The check runs at most
// once per pause. It is skipped for Sentinel and cluster clients, which discover a new primary on
// their own.
func (s *Store) followPrimary(pause time.Duration) {
	c := s.client.Load()
	if c == nil || !s.clientOption.ForceSingleClient {
		return
	}
	now, last := s.opts.Clock.Boot(), max(c.since, time.Duration(c.compared.Load()))
	if now-last < pause || !s.replacing.CompareAndSwap(false, true) {
		return
	}
	c.compared.Store(int64(now))
	if !s.background(func() { s.replaceIfMoved(c) }) {
		s.replacing.Store(false)
	}
}

// replaceIfMoved opens a new client to the configured address, and replaces old with it only if it
// reached a different primary.
func (s *Store) replaceIfMoved(old *connection) {
	defer s.replacing.Store(false)
	next, err := s.dial()
	if err != nil {
		return
	}
	ctx, cancel := context.WithTimeout(s.ctx, s.opts.CallTimeout)
	defer cancel()
	info, err := serverInfo(ctx, next.client)
	first, reached := old.server.Load(), info["run_id"]
	sameServer := first != nil && *first == reached
	if err != nil || sameServer || info["role"] != "master" {
		next.client.Close()
		return
	}
	next.server.Store(&reached)
	s.swap(old, next)
}
