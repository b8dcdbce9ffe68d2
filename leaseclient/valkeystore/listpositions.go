package valkeystore

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// Places returns the waiting and requeued jobs that have a position in the order for a lock; see
// [leaseclient.Turns]. Corrupt entries are skipped.
func (s *Store) Places(ctx context.Context, id leaseclient.Identity) (leaseclient.Places, error) {
	var all leaseclient.Places
	a, err := s.read(ctx, call{op: "read job positions", script: scripts.positions, lockKey: id.LockKey(), identity: id, success: "read"})
	if err != nil {
		return all, err
	}
	for rest := a.rest; len(rest) >= 2; rest = rest[2:] {
		field, value := rest[0], rest[1]
		var since, waitedFor int64
		if _, err := fmt.Sscan(value, &since, &waitedFor); err != nil {
			continue
		}
		waiter, isWaiter := strings.CutPrefix(field, "w:")
		switch job := s.parseRequeueMarker(value); {
		case isWaiter:
			all.Waiting = append(all.Waiting, leaseclient.Turn{Waiter: waiter, Since: s.deliveryTime(since)})
		case job.Digest == "":
		case waitedFor == 0:
			all.Overtaken = append(all.Overtaken, job)
		default:
			all.Returned = append(all.Returned, job)
		}
	}
	return all, nil
}

// deliveryTime converts a job's stored delivery time, in microseconds on the Valkey server's clock,
// to this process's clock.
func (s *Store) deliveryTime(micros int64) time.Time {
	anchor := s.pinAnchor()
	return anchor.local.Add(time.Duration(micros)*time.Microsecond - anchor.store)
}
