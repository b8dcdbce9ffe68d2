package doctor

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// oneLock is a store with one shard and one lock, whose target is "t".
type oneLock struct {
	Store
	log   []leaseclient.Entry
	aside int
	// damage is that of the log, and unread counts the locks that the listing leaves out.
	damage string
	unread int
}

func (oneLock) Shards(context.Context) (int, error) { return 1, nil }

func (oneLock) Examine(context.Context) (leaseclient.Examination, error) {
	return leaseclient.Examination{}, nil
}

func (s oneLock) Logged(context.Context, int) ([]leaseclient.Logged, int, error) {
	l := leaseclient.Logged{LockKey: "key", Identity: leaseclient.Identity{TargetID: "t"}, Total: len(s.log), Entries: s.log, Damage: s.damage}
	return []leaseclient.Logged{l}, 1 + s.unread, nil
}

func (oneLock) Aside(context.Context, int, string, int) ([]string, error) {
	return []string{"key"}, nil
}

func (s oneLock) Quarantined(context.Context, string, ...string) ([]leaseclient.Entry, error) {
	all := make([]leaseclient.Entry, s.aside)
	for i := range all {
		all[i].Identity.TargetID = "t"
	}
	return all, nil
}

func TestCheckLocksReportsWhatBlocksALock(t *testing.T) {
	due := func(kind leaseclient.Kind, in time.Duration) []leaseclient.Entry {
		return []leaseclient.Entry{{Commit: leaseclient.Commit{Kind: kind}, NotAfter: leaseclient.StoreTime(time.Now().Add(in).UnixMilli())}}
	}
	for name, c := range map[string]struct {
		store oneLock
		want  []string
	}{
		"a write in time":    {oneLock{log: due(leaseclient.KindDocument, time.Hour)}, []string{"no lock is blocked"}},
		"a late document":    {oneLock{log: due(leaseclient.KindDocument, -time.Hour)}, []string{"lock of target t", "key has 1", "for CouchDB"}},
		"a late message":     {oneLock{log: due(leaseclient.KindPublish, -time.Hour)}, []string{"lock of target t", "key has 1", "for RabbitMQ"}},
		"a corrupt log":      {oneLock{damage: "log: an entry is damaged"}, []string{"lock key warning the lock's data is corrupt"}},
		"too many locks":     {oneLock{unread: 4}, []string{"not checked only 1 of 5"}},
		"room in quarantine": {oneLock{aside: 999}, []string{"no lock is blocked"}},
		"a full quarantine":  {oneLock{aside: 1000}, []string{"quarantine of target t", "key refuses new writes"}},
	} {
		found := fmt.Sprint(checkLocks(t.Context(), c.store))
		for _, want := range c.want {
			if !strings.Contains(found, want) {
				t.Errorf("%s: %s lacks %q", name, found, want)
			}
		}
	}
}
