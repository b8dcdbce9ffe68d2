package valkeystore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/starintel/fencerider/leaseclient"
)

// Aside implements [leaseclient.Quarantine].
func (s *Store) Aside(ctx context.Context, shard int, after string, limit int) ([]string, error) {
	const op = "list quarantined"
	limit = min(max(limit, 1), leaseclient.MaxAside)
	digest := ""
	if after != "" {
		if _, err := leaseclient.ParseLockKey(after); err != nil {
			return nil, &leaseclient.InvalidError{Field: "after", Reason: "is not a lock key"}
		}
		digest = digestText(after)
	}
	a, err := s.read(ctx, call{
		op: op, script: scripts.quarantinedLocks, shard: shard, success: "listed",
		args: func(*layout, int) []string { return []string{strconv.Itoa(limit), digest} },
	})
	if err != nil {
		return nil, err
	}
	keys := make([]string, 0, len(a.rest))
	for _, d := range a.rest {
		key := leaseclient.LockKeyPrefix + d
		if _, err := leaseclient.ParseLockKey(key); err != nil {
			err := unavailable(op, fmt.Errorf("%w: the list of locks with quarantined writes contains an invalid lock digest", ErrCorrupt))
			s.alert(call{op: op}, err)
			return nil, err
		}
		keys = append(keys, key)
	}
	return keys, nil
}

// idArgs encodes ids as script arguments: the count, followed by the IDs.
func idArgs(ids []string) []string { return append([]string{strconv.Itoa(len(ids))}, ids...) }

// Quarantined implements [leaseclient.Quarantine].
func (s *Store) Quarantined(ctx context.Context, lockKey string, ids ...string) ([]leaseclient.Entry, error) {
	const op = "read quarantined"
	if len(ids) > leaseclient.MaxQuarantineIDs {
		return nil, &leaseclient.InvalidError{Field: "ids", Reason: fmt.Sprintf("more than %d at once", leaseclient.MaxQuarantineIDs)}
	}
	a, err := s.read(ctx, call{
		op: op, script: scripts.quarantined, lockKey: lockKey, success: "read",
		args: func(*layout, int) []string { return idArgs(ids) },
	})
	if err != nil {
		return nil, err
	}
	v := a.reader()
	identity, rows := v.text(), v.lastLogRows()
	if v.err != nil {
		return nil, unavailable(op, v.err)
	}
	if len(rows) == 0 {
		return nil, nil
	}
	id, err := leaseclient.ParseCanonical(identity)
	if err != nil || id.LockKey() != lockKey {
		return nil, s.reportCorrupt(ctx, op, lockKey, "", "fence: another identity")
	}
	var out []leaseclient.Entry
	for _, row := range rows {
		// When no IDs are given, the script omits the payloads, so a digest mismatch is expected.
		e, err := parseEntry(row)
		if err != nil && !(len(ids) == 0 && errors.Is(err, errPayloadMismatch)) {
			return nil, s.reportCorrupt(ctx, op, lockKey, "", err.Error())
		}
		e.Identity, e.LockKey = id, lockKey
		out = append(out, e)
	}
	slices.SortFunc(out, func(x, y leaseclient.Entry) int { return cmp.Compare(x.Seq, y.Seq) })
	return out, nil
}

// Logged implements [leaseclient.LogReader].
func (s *Store) Logged(ctx context.Context, shard int) ([]leaseclient.Logged, int, error) {
	const op = "list commit logs"
	a, err := s.read(ctx, call{
		op: op, script: scripts.logged, shard: shard, success: "logged",
		args: func(*layout, int) []string {
			return []string{strconv.Itoa(leaseclient.MaxLoggedLocks), strconv.Itoa(leaseclient.MaxLoggedEntries)}
		},
	})
	if err != nil {
		return nil, 0, err
	}
	v := a.reader()
	total := v.count()
	var out []leaseclient.Logged
	for v.more() {
		l := leaseclient.Logged{LockKey: leaseclient.LockKeyPrefix + v.text(), Damage: v.text()}
		identity := v.text()
		l.Total = v.count()
		if l.Damage == "" {
			if l.Identity, err = leaseclient.ParseCanonical(identity); err != nil {
				l.Damage = "fence: another identity"
			}
		}
		for _, row := range v.logRows(v.count()) {
			es, err := parseLogged(row)
			if err != nil {
				l.Damage = err.Error()
				break
			}
			for _, e := range es[:min(len(es), leaseclient.MaxLoggedEntries-len(l.Entries))] {
				e.Identity, e.LockKey = l.Identity, l.LockKey
				l.Entries = append(l.Entries, e)
			}
		}
		out = append(out, l)
	}
	if v.err != nil {
		return nil, 0, unavailable(op, v.err)
	}
	return out, total, nil
}

// LoggedOf implements [leaseclient.LogReader].
func (s *Store) LoggedOf(ctx context.Context, lockKey string) (leaseclient.Logged, error) {
	const op = "read commit log"
	out := leaseclient.Logged{LockKey: lockKey}
	a, err := s.read(ctx, call{
		op: op, script: scripts.open, lockKey: lockKey, success: "read",
		args: func(*layout, int) []string { return []string{strconv.Itoa(leaseclient.MaxOpen)} },
	})
	if err != nil {
		return out, err
	}
	v := a.reader()
	identity, total, rows := v.text(), v.count(), v.lastLogRows()
	if v.err != nil {
		return out, unavailable(op, v.err)
	}
	out.Total = total
	if identity == "" {
		return out, nil
	}
	if out.Identity, err = leaseclient.ParseCanonical(identity); err != nil || out.Identity.LockKey() != lockKey {
		return out, s.reportCorrupt(ctx, op, lockKey, "", "fence: another identity")
	}
	for _, row := range rows {
		es, err := parseLogged(row)
		if err != nil {
			return out, s.reportCorrupt(ctx, op, lockKey, "", err.Error())
		}
		for _, e := range es[:min(len(es), leaseclient.MaxOpen-len(out.Entries))] {
			e.Identity, e.LockKey = out.Identity, lockKey
			out.Entries = append(out.Entries, e)
		}
	}
	return out, nil
}

// Unquarantine implements [leaseclient.Quarantine].
func (s *Store) Unquarantine(ctx context.Context, lockKey string, ids ...string) (int, error) {
	const op = "take out of quarantine"
	if len(ids) > leaseclient.MaxQuarantineIDs {
		return 0, &leaseclient.InvalidError{Field: "ids", Reason: fmt.Sprintf("more than %d at once", leaseclient.MaxQuarantineIDs)}
	}
	a, err := s.do(ctx, call{
		op: op, script: scripts.unquarantine, lockKey: lockKey, success: "taken",
		args: func(*layout, int) []string { return idArgs(ids) },
	})
	if err != nil {
		return 0, err
	}
	v := a.reader()
	taken := v.count()
	if v.err != nil {
		return 0, outcomeUnknown(op, v.err)
	}
	return taken, nil
}
