package valkeystore

import (
	"crypto/sha1"
	"encoding/hex"
	"errors"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/leaseclient"
)

// TestCorruptionOfEachKindIsRefusedAndListed has one quick case for each rule by which a lock is judged.
// TestEveryCorruptionIsRefusedListedReportedAndLeftAlone has every field and every operation.
func TestCorruptionOfEachKindIsRefusedAndListed(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	// The second word of each command names a key of the lock.
	for name, command := range map[string][]string{
		"a record with an unknown field": {"HSET", "lease", "unknown", "x"},
		"a record that never expires":    {"PERSIST", "lease"},
		"a counter ahead of the record":  {"HSET", "fence", "token", "2"},
		"a counter behind the log":       {"HSET", "fence", "seq", "0"},
		"a counter that would expire":    {"PEXPIRE", "fence", "60000"},
		"a log that would expire":        {"PEXPIRE", "logq", "60000"},
		"an entry without a position":    {"HSET", "logm", "commit_2", "x"},
		"an effect with another size":    {"HSET", "loge", "commit_1", "x"},
		"an effect with another digest":  {"HSET", "loge", "commit_1", strings.ToUpper(string(commit("1").Effect))},
	} {
		id := testIdentity(ownTarget())
		l := f.acquire(t, id, "one").Lease
		f.begin(t, l, "1")
		key := f.key(t, command[1], id)
		f.raw(t, append([]string{command[0], key}, command[2:]...)...)
		_, err := f.Claim(t.Context(), leaseclient.ClaimRequest{
			LockKey: l.LockKey, Mode: leaseclient.ClaimOwn, Claimer: "settler", IDs: []string{"commit_1"}, Deadline: soon(),
		})
		assert.ErrorIs(t, err, ErrCorrupt, name)
		if damaged, err := f.Damaged(t.Context(), 4); err != nil || damaged[l.LockKey] == "" {
			t.Errorf("%s is not listed: %v", name, err)
		}
		if !f.exists(t, key) {
			t.Errorf("%s was deleted", name)
		}
	}
}

func TestCorruptionOfAShardListsNoLock(t *testing.T) {
	t.Parallel()
	id := inShard(t, 1, 4, "a")
	for name, meet := range map[string]func(f *fixture, l leaseclient.Lease) error{
		"marker": func(f *fixture, l leaseclient.Lease) error {
			f.raw(t, "PEXPIRE", f.keys.marker(1), "60000")
			_, err := f.Renew(t.Context(), renewRequest(l))
			return err
		},
		"index": func(f *fixture, _ leaseclient.Lease) error {
			index := sha1.Sum([]byte("program 11:tenant-main 9:program-a"))
			f.raw(t, "SET", f.shardKey(t, "ix:"+hex.EncodeToString(index[:]), id), "x")
			_, err := f.List(t.Context(), leaseclient.ListRequest{By: leaseclient.ListByProgram, TenantID: id.TenantID, ProgramID: id.ProgramID, Deadline: soon()})
			return err
		},
		"unsettled locks": func(f *fixture, _ leaseclient.Lease) error {
			f.raw(t, "SET", f.shardKey(t, "unsettled", id), "x")
			_, _, err := f.Unsettled(t.Context(), 1, leaseclient.UnsettledCursor{}, 10)
			return err
		},
	} {
		f := newFixture(t)
		assert.ErrorIs(t, meet(f, f.acquire(t, id, "one").Lease), ErrCorrupt, name)
		if listed := f.hash(t, f.shardKey(t, "corrupt", id)); len(listed) > 0 {
			t.Errorf("%s: listed as damaged are %v", name, listed)
		}
	}
}

func TestEffectOfAnotherSizeIsNotQuarantined(t *testing.T) {
	t.Parallel()
	f, id := newFixture(t), testIdentity("a")
	l := f.acquire(t, id, "one").Lease
	f.begin(t, l, "1")
	f.raw(t, "HSET", f.key(t, "loge", id), "commit_1", "x")
	err := f.End(t.Context(), l.LockKey, "", []leaseclient.Ending{{ID: "commit_1", Outcome: leaseclient.OutcomeQuarantined}})
	if !errors.Is(err, ErrCorrupt) || len(f.logged(t, id)) != 1 {
		t.Errorf("the log holds %v: %v", f.logged(t, id), err)
	}
}
