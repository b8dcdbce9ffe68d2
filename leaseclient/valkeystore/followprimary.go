package valkeystore

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/valkey-io/valkey-go"
)

// followEvery is the least time between two readiness checks that look for a new primary.
const followEvery = 10 * time.Second

// tooFewReplicasText is the text by which scripts refuse a grant or a commit on a primary that lacks replicas.
const tooFewReplicasText = "too few replicas are near the primary"

// errUnconfirmed ends the error for a write that too few replicas have confirmed.
var errUnconfirmed = errors.New("have confirmed in time")

// lacksReplicas reports whether a call has failed for too few replicas. One of them may be the new primary.
func lacksReplicas(a *reply, err error) bool {
	if err != nil {
		e, replied := errors.AsType[*valkey.ValkeyError](err)
		return errors.Is(err, errUnconfirmed) || replied && strings.HasPrefix(e.Error(), "NOREPLICAS ")
	}
	return a.code == "lacks_replicas" || a.code == "unavailable" && a.first() == tooFewReplicasText
}

// recordFirstServer records which server a client has reached. A later server does not replace the
// first one, because some connections of the client may stay with the first.
func (s *Store) recordFirstServer(client valkey.Client, runID string) {
	if c := s.client.Load(); c != nil && c.client == client {
		c.server.CompareAndSwap(nil, &runID)
	}
}

// identifyServer asks which server a client has reached, unless that is known. [Store.followPrimary] replaces a
// client whose server is unknown, and a notice can be missed during the replacement. If INFO fails, the next
// preflight asks again.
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

// followPrimary moves to the server behind the configured name, if that is another primary. A replaced
// primary can keep serving its connections, and only a new connection shows its successor. The
// comparison runs in the background, at most once in each pause. The clients of sentinels and clusters
// find a new primary by themselves.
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

// replaceIfMoved dials the name again, and keeps the new client only if it has reached another primary.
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
