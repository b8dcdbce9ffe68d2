package valkeystore

import (
	"crypto/sha1"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

// settler is who has claimed the log of the lock under test.
const settler = "settler_1"

// populatedLock is a lock of which every kind of key is there, on a server of its own,
// so that everything the server holds can be compared.
type populatedLock struct {
	*fixture
	id, other leaseclient.Identity
	// released and forced have ended; active stands.
	released, forced, active leaseclient.Lease
	acquired                 leaseclient.AcquireRequest
	renewed                  leaseclient.RenewRequest
	releasing                leaseclient.ReleaseRequest
	forcing                  leaseclient.InvalidateRequest

	// held, free and late are what the server holds while the lease stands, after
	// it was released, and when it has run out and nobody has come by yet.
	held, free, late map[string]stored
	// entries are those of the sound log, which are the receipts of its commits.
	entries map[string]string

	// alerts are what the last operation raised, told whether the last listing
	// had the lock in it.
	alerts []Alert
	told   bool
}

// stored is the value of a key and when it leaves the store.
type stored struct{ dump, at string }

// newPopulatedLock makes the lock.
func newPopulatedLock(t *testing.T) *populatedLock {
	t.Helper()
	// Small hashes stay as they were written, so that equal values have equal dumps.
	// What a damage does has nothing to do with the disk, so it is spared.
	ownServer(t).raw(t, "CONFIG", "SET", "hash-max-listpack-value", "16384", "hash-max-listpack-entries", "512", "appendonly", "no")
	w := &populatedLock{}
	w.fixture = newFixture(t, func(o *Options) {
		o.ClaimTime, o.AllowVolatile = 2*time.Hour, true
		o.Policy = leaseclient.DefaultTimePolicy()
		o.Policy.DefaultTTL, o.Policy.MaxTTL, o.Policy.DefaultMaxLifetime = time.Hour, time.Hour, 2*time.Hour
		o.OnAlert = func(a Alert) { w.alerts = append(w.alerts, a) }
	})
	// Two locks of one shard, which is not the one that is read first.
	for i := 0; w.other.TargetID == ""; i++ {
		id := testIdentity(fmt.Sprint("t", i))
		if d, err := leaseclient.ParseLockKey(id.LockKey()); err != nil || shardOf(d, 4) != 2 {
			continue
		}
		if w.id.TargetID == "" {
			w.id = id
		} else {
			w.other = id
		}
	}
	w.begin(t, w.acquire(t, w.other, "one").Lease, "other")

	w.released = w.acquire(t, w.id, "one").Lease
	w.begin(t, w.released, "done", "aside")
	w.end(t, w.released, "", leaseclient.OutcomeConfirmed, "done")
	w.end(t, w.released, "", leaseclient.OutcomeQuarantined, "aside")
	w.releasing = releaseRequest(w.released)
	// The released lease gets whole evidence, as releases up to v0.10.0 leave it. Short evidence has a test of its own.
	evidence := w.shardKey(t, "lid:"+w.released.LeaseID, w.id)
	fields := w.hash(t, evidence)
	released, err := w.Release(t.Context(), w.releasing)
	require.NoError(t, err)
	fields["state"], fields["ended_at"] = "released", strconv.FormatInt(int64(released.Now), 10)
	for name, value := range fields {
		w.raw(t, "HSET", evidence, name, value)
	}
	w.raw(t, "HDEL", evidence, "identity", "row")
	w.forced = w.acquire(t, w.id, "one").Lease
	w.forcing = invalidateRequest(w.forced, leaseclient.StateReleased)
	_, err = w.Invalidate(t.Context(), w.forcing)
	require.NoError(t, err)
	w.acquired = acquireRequest(w.id, "one")
	a, err := w.Acquire(t.Context(), w.acquired)
	require.NoError(t, err)
	w.active = a.Lease
	w.renewed = renewRequest(w.active)
	_, err = w.Renew(t.Context(), w.renewed)
	require.NoError(t, err)
	w.begin(t, w.active, "1", "2")
	w.age(t, w.id)
	if c := w.claim(t, w.active, leaseclient.ClaimOwn, settler, 0, "1"); len(c.Entries) != 1 {
		t.Fatalf("claimed %+v", c)
	}
	w.held, w.entries = w.stored(t), w.hash(t, w.key(t, "logm", w.id))
	w.release(t, w.active)
	w.free = w.stored(t)
	w.restore(t, w.held)
	w.expire(t, w.active)
	w.late = w.stored(t)
	// These requests are repeated for as long as the test takes.
	end := time.Now().Add(time.Hour)
	w.acquired.Deadline, w.renewed.Deadline, w.releasing.Deadline, w.forcing.Deadline = end, end, end, end
	return w
}

// stored returns everything that the server holds.
func (w *populatedLock) stored(t *testing.T) map[string]stored {
	t.Helper()
	return w.scanKeys(t, "redis.call('DUMP', k)")
}

// digests returns the same with a digest in the place of each value.
func (w *populatedLock) digests(t *testing.T) map[string]stored {
	t.Helper()
	return w.scanKeys(t, "redis.sha1hex(redis.call('DUMP', k))")
}

// scanKeys goes through all keys.
func (w *populatedLock) scanKeys(t *testing.T, value string) map[string]stored {
	t.Helper()
	v, err := w.raw(t, "EVAL", `local out = {}
for _, k in ipairs(redis.call('KEYS', '*')) do
  out[#out + 1] = k
  out[#out + 1] = `+value+`
  out[#out + 1] = string.format('%.0f', redis.call('PEXPIRETIME', k))
end
return out`, "0").AsStrSlice()
	require.NoError(t, err)
	out := make(map[string]stored, len(v)/3)
	for i := 0; i < len(v); i += 3 {
		out[v[i]] = stored{v[i+1], v[i+2]}
	}
	return out
}

// restore makes the server hold exactly this.
func (w *populatedLock) restore(t *testing.T, state map[string]stored) {
	t.Helper()
	args := []string{"EVAL", `for _, k in ipairs(redis.call('KEYS', '*')) do redis.call('DEL', k) end
for i = 1, #ARGV, 3 do
  redis.call('RESTORE', ARGV[i], ARGV[i + 2] == '-1' and '0' or ARGV[i + 2], ARGV[i + 1], 'ABSTTL')
end`, "0"}
	for k, v := range state {
		args = append(args, k, v.dump, v.at)
	}
	w.raw(t, args...)
}

// operation is something that a caller may ask of the lock.
type operation struct {
	name string
	run  func(t *testing.T, w *populatedLock) error
	// sound is what it answers while nothing is damaged: empty for success.
	sound map[string]leaseclient.Code
}

// ops is every operation that reads something of a lock, under its name. The
// states in which an operation is not sound to run are left out of sound.
var ops = func() map[string]operation {
	const ok = leaseclient.Code("")
	all := func(held, free, late leaseclient.Code) map[string]leaseclient.Code {
		return map[string]leaseclient.Code{"held": held, "free": free, "late": late}
	}
	list := func(by leaseclient.ListBy) func(t *testing.T, w *populatedLock) error {
		return func(t *testing.T, w *populatedLock) error {
			w.told = false
			got, err := w.List(t.Context(), leaseclient.ListRequest{
				By: by, TenantID: w.id.TenantID, ProgramID: w.id.ProgramID, PrincipalID: w.active.PrincipalID,
				TargetNamespace: w.id.TargetNamespace, TargetID: w.id.TargetID, Deadline: soon(),
			})
			if err == nil {
				w.told = slices.ContainsFunc(got.Leases, func(l leaseclient.Lease) bool { return l.LockKey == w.id.LockKey() })
			}
			return err
		}
	}
	inspect := func(id func(w *populatedLock) string) func(t *testing.T, w *populatedLock) error {
		return func(t *testing.T, w *populatedLock) error {
			_, err := w.Inspect(t.Context(), leaseclient.InspectRequest{LeaseID: id(w), Deadline: soon()})
			return err
		}
	}
	claim := func(mode leaseclient.ClaimMode, ids ...string) func(t *testing.T, w *populatedLock) error {
		return func(t *testing.T, w *populatedLock) error {
			r := leaseclient.ClaimRequest{LockKey: w.active.LockKey, Mode: mode, Claimer: settler, IDs: ids, Deadline: soon()}
			if mode == leaseclient.ClaimBefore {
				r.Token = w.active.Token + 1
			}
			_, err := w.Claim(t.Context(), r)
			return err
		}
	}
	invalidate := func(to leaseclient.State) func(t *testing.T, w *populatedLock) error {
		return func(t *testing.T, w *populatedLock) error {
			_, err := w.Invalidate(t.Context(), invalidateRequest(w.active, to))
			return err
		}
	}
	end := func(claimer, id string, o leaseclient.Outcome) func(t *testing.T, w *populatedLock) error {
		return func(t *testing.T, w *populatedLock) error {
			return w.End(t.Context(), w.active.LockKey, claimer, []leaseclient.Ending{{ID: "commit_" + id, Outcome: o}})
		}
	}
	byReceipt := func(ids ...string) func(t *testing.T, w *populatedLock) error {
		return func(t *testing.T, w *populatedLock) error {
			var outcomes []leaseclient.Ending
			for _, id := range ids {
				outcomes = append(outcomes, leaseclient.Ending{ID: id, Outcome: leaseclient.OutcomeConfirmed, Receipt: w.entries[id], Forget: id == "commit_1"})
			}
			return w.End(t.Context(), w.active.LockKey, "", outcomes)
		}
	}
	begin := func(id string, of func(w *populatedLock) leaseclient.Lease) func(t *testing.T, w *populatedLock) error {
		return func(t *testing.T, w *populatedLock) error {
			_, err := w.Begin(t.Context(), beginRequest(of(w), commit(id)))
			return err
		}
	}
	active := func(w *populatedLock) leaseclient.Lease { return w.active }
	m := map[string]operation{
		"acquire": {run: func(t *testing.T, w *populatedLock) error {
			_, err := w.Acquire(t.Context(), acquireRequest(w.id, "two"))
			return err
		}, sound: all(leaseclient.CodeConflict, ok, ok)},
		"acquire again": {run: func(t *testing.T, w *populatedLock) error {
			_, err := w.Acquire(t.Context(), w.acquired)
			return err
		}, sound: all(ok, ok, ok)},
		"renew": {run: func(t *testing.T, w *populatedLock) error {
			_, err := w.Renew(t.Context(), renewRequest(w.active))
			return err
		}, sound: all(ok, leaseclient.CodeLost, leaseclient.CodeLost)},
		"renew again": {run: func(t *testing.T, w *populatedLock) error {
			_, err := w.Renew(t.Context(), w.renewed)
			return err
		}, sound: all(ok, ok, ok)},
		"release": {run: func(t *testing.T, w *populatedLock) error {
			_, err := w.Release(t.Context(), releaseRequest(w.active))
			return err
		}, sound: all(ok, leaseclient.CodeLost, leaseclient.CodeLost)},
		"release again": {run: func(t *testing.T, w *populatedLock) error {
			_, err := w.Release(t.Context(), w.releasing)
			return err
		}, sound: all(ok, ok, ok)},
		"force-release": {run: invalidate(leaseclient.StateReleased), sound: all(ok, leaseclient.CodeLost, leaseclient.CodeLost)},
		"revoke":        {run: invalidate(leaseclient.StateRevoked), sound: all(ok, leaseclient.CodeLost, leaseclient.CodeLost)},
		"force-release again": {run: func(t *testing.T, w *populatedLock) error {
			_, err := w.Invalidate(t.Context(), w.forcing)
			return err
		}, sound: all(ok, ok, ok)},
		"adopt": {run: func(t *testing.T, w *populatedLock) error {
			_, err := w.Adopt(t.Context(), adoptRequest(w.active))
			return err
		}, sound: all(ok, leaseclient.CodeLost, leaseclient.CodeLost)},
		"inspect": {run: func(t *testing.T, w *populatedLock) error {
			_, err := w.Inspect(t.Context(), leaseclient.InspectRequest{Identity: w.id, Deadline: soon()})
			return err
		}, sound: all(ok, leaseclient.CodeNotFound, ok)},
		"inspect by lease id":  {run: inspect(func(w *populatedLock) string { return w.active.LeaseID }), sound: all(ok, ok, ok)},
		"inspect ended by id":  {run: inspect(func(w *populatedLock) string { return w.released.LeaseID }), sound: all(ok, ok, ok)},
		"inspect forced by id": {run: inspect(func(w *populatedLock) string { return w.forced.LeaseID }), sound: all(ok, ok, ok)},
		"list by owner":        {run: list(leaseclient.ListByOwner), sound: all(ok, ok, ok)},
		"list by target":       {run: list(leaseclient.ListByTarget), sound: all(ok, ok, ok)},
		"list by program":      {run: list(leaseclient.ListByProgram), sound: all(ok, ok, ok)},
		"history": {run: func(t *testing.T, w *populatedLock) error {
			_, err := w.History(t.Context(), leaseclient.HistoryRequest{Identity: w.id, Deadline: soon()})
			return err
		}, sound: all(ok, ok, ok)},
		"begin":               {run: begin("new", active), sound: all(ok, leaseclient.CodeLost, leaseclient.CodeLost)},
		"begin again":         {run: begin("1", active), sound: all(ok, ok, ok)},
		"begin second again":  {run: begin("2", active), sound: all(ok, ok, ok)},
		"begin ended again":   {run: begin("done", active), sound: all(ok, ok, ok)},
		"end":                 {run: end("", "1", leaseclient.OutcomeConfirmed), sound: all(ok, ok, ok)},
		"end claimed":         {run: end(settler, "1", leaseclient.OutcomeRefused), sound: all(ok, ok, ok)},
		"end second":          {run: end(settler, "2", leaseclient.OutcomeConfirmed), sound: all(ok, ok, ok)},
		"end by receipt":      {run: byReceipt("commit_1", "commit_2"), sound: all(ok, ok, ok)},
		"end 2nd by receipt":  {run: byReceipt("commit_2"), sound: all(ok, ok, ok)},
		"quarantine":          {run: end(settler, "1", leaseclient.OutcomeQuarantined), sound: all(ok, ok, ok)},
		"claim before":        {run: claim(leaseclient.ClaimBefore), sound: all(ok, ok, ok)},
		"claim for the sweep": {run: claim(leaseclient.ClaimSweep), sound: all(ok, ok, ok)},
		"claim own":           {run: claim(leaseclient.ClaimOwn, "commit_1"), sound: all(ok, ok, ok)},
		"claim own second":    {run: claim(leaseclient.ClaimOwn, "commit_2"), sound: all(ok, ok, ok)},
		"claim own ended":     {run: claim(leaseclient.ClaimOwn, "commit_done"), sound: all(ok, ok, ok)},
		"list quarantined": {run: func(t *testing.T, w *populatedLock) error {
			_, err := w.Aside(t.Context(), 2, "", 10)
			return err
		}, sound: all(ok, ok, ok)},
		"read quarantined": {run: func(t *testing.T, w *populatedLock) error {
			_, err := w.Quarantined(t.Context(), w.active.LockKey, "commit_aside")
			return err
		}, sound: all(ok, ok, ok)},
		"take out of quarantine": {run: func(t *testing.T, w *populatedLock) error {
			_, err := w.Unquarantine(t.Context(), w.active.LockKey, "commit_aside")
			return err
		}, sound: all(ok, ok, ok)},
		"unclaim": {run: func(t *testing.T, w *populatedLock) error { return w.Unclaim(t.Context(), w.active.LockKey, settler) }, sound: all(ok, ok, ok)},
		"count in flight": {run: func(t *testing.T, w *populatedLock) error {
			_, err := w.InFlight(t.Context(), w.id, soon())
			return err
		}, sound: all(ok, ok, ok)},
		"read the log": {run: func(t *testing.T, w *populatedLock) error {
			_, err := w.LoggedOf(t.Context(), w.active.LockKey)
			return err
		}, sound: all(ok, ok, ok)},
		"list unsettled locks": {run: func(t *testing.T, w *populatedLock) error {
			_, _, err := w.Unsettled(t.Context(), 2, leaseclient.UnsettledCursor{}, 10)
			return err
		}, sound: all(ok, ok, ok)},
	}
	for name, o := range m {
		o.name = name
		m[name] = o
	}
	return m
}()

// group joins groups of operations.
func group(groups ...[]string) []string {
	var out []string
	for _, g := range groups {
		for _, name := range g {
			if _, ok := ops[name]; !ok {
				panic("no operation " + name)
			}
			if !slices.Contains(out, name) {
				out = append(out, name)
			}
		}
	}
	return out
}

// without takes operations out of a group.
func without(from []string, names ...string) []string {
	return slices.DeleteFunc(slices.Clone(from), func(s string) bool { return slices.Contains(names, s) })
}

// Who reads what.
var (
	replays      = []string{"acquire again", "renew again", "release again", "force-release again"}
	takers       = []string{"release", "force-release", "revoke"}
	listings     = []string{"list by owner", "list by target", "list by program"}
	claims       = []string{"claim before", "claim for the sweep", "claim own", "claim own second", "claim own ended"}
	begins       = []string{"begin", "begin again", "begin second again", "begin ended again"}
	ends         = []string{"end", "end claimed", "end second", "end by receipt", "end 2nd by receipt", "quarantine"}
	recordOps    = group([]string{"acquire", "renew", "adopt", "inspect", "inspect by lease id", "history"}, replays, takers, listings, claims, begins)
	fenceOps     = group(recordOps, ends, []string{"inspect ended by id", "inspect forced by id", "count in flight", "read the log", "read quarantined"})
	logOps       = group(takers, claims, begins, ends, []string{"count in flight", "read the log"})
	everything   = slices.Sorted(maps.Keys(ops))
	retirements  = []string{"acquire", "acquire again", "renew", "adopt", "inspect", "begin", "claim before", "list by program"}
	markerFields = []string{"version", "generation", "shards", "epoch", "state", "why", "history", "trusted", "changed_at", "format", "spread", "phase"}
	// Without "server" the next change counts as a restart, and without "asked" the next restart ends the leases.
	// "inherited" is for an alert. TestCorruptTokensOfAMarkerStopGrants has the others.
	otherMarkerFields = []string{"server", "asked", "inherited", "tokens", "grants"}
	fenceFields       = []string{"v", "lock_key", "identity", "token", "hwm", "hwm_lease", "seq", "log_bytes", "created_at", "proved"}
)

// How an operation answers to damage.
type verdict int

const (
	// quarantined: refused as corrupt, the lock listed, the alarm raised.
	quarantined verdict = iota
	// reported: refused as corrupt and the alarm raised; no lock is to blame.
	reported
	// refused: the store is not open for work, which is no damage.
	refused
)

// corruption is one way to break one thing.
type corruption struct {
	name string
	// do returns the commands that break it.
	do      func(t *testing.T, w *populatedLock) [][]string
	verdict verdict
	// subject is the field of the list of corrupt locks; empty means the lock.
	subject func(w *populatedLock) string
	// ops are the operations that read what is broken.
	ops []string
	// claimed says that the damage only shows to the client, which gives its
	// claim up for it.
	claimed bool
}

// corruptionSite is one thing that can be damaged.
type corruptionSite struct {
	name    string
	state   string
	damages []corruption
}

// variant is another text in the place of a sound one.
type variant struct {
	name string
	of   func(v string) string
}

// constantVariant makes a variant that is always the same text.
func constantVariant(name, text string) variant {
	return variant{name, func(string) string { return text }}
}

// The texts that stand in the place of a sound one, by what it is.
var (
	numbers = []variant{
		constantVariant("empty", ""), constantVariant("negative", "-1"), constantVariant("over the limit", "9007199254740992"), constantVariant("too many digits", "99999999999999999999"),
		constantVariant("infinite", "inf"), constantVariant("hexadecimal", "0x10"),
		{"float", func(v string) string { return v + ".0" }}, {"exponent", func(v string) string { return v + "e0" }},
		{"leading zero", func(v string) string { return "0" + v }}, {"trailing garbage", func(v string) string { return v + "\x00" }},
	}
	identifiers = []variant{
		constantVariant("empty", ""), constantVariant("too long", strings.Repeat("a", 257)), constantVariant("path", "a..b"), constantVariant("not printable", "a\x00b"),
		{"two lines", func(v string) string { return v + "\n" }},
	}
	components = []variant{
		constantVariant("empty", ""), {"another", func(v string) string { return v + "x" }}, {"upper case", strings.ToUpper},
		{"quoted", func(v string) string { return v + `","` }},
	}
	constants = []variant{
		constantVariant("empty", ""), constantVariant("another", "3"), {"garbage", func(v string) string { return v + "\x00" }},
	}
	states = []variant{
		constantVariant("empty", ""), constantVariant("unknown", "held"), constantVariant("not printable", "active\x00"),
	}
	digests = []variant{
		constantVariant("empty", ""), {"short", func(v string) string { return v[1:] }}, {"long", func(v string) string { return v + "0" }},
		{"garbage", func(v string) string { return "x" + v[1:] }},
	}
	objects = []variant{
		constantVariant("empty", ""), constantVariant("another kind", `[]`), constantVariant("text", `"x"`), constantVariant("cut", `{"a":`), constantVariant("not a number", `{"a":nan}`),
		constantVariant("hexadecimal", `{"a":0x10}`), constantVariant("trailing garbage", `{}x`),
	}
)

// variantsOf says what a field of a record holds.
func variantsOf(field string) []variant {
	switch field {
	case "record_version":
		return constants
	case "lock_key":
		return append([]variant{constantVariant("another lock's", testIdentity("elsewhere").LockKey())}, constants...)
	case "state":
		return states
	case "metadata":
		return objects
	case "tenant_id", "program_id", "target_namespace", "target_id", "actor_name", "workflow_name", "operation_class":
		return components
	case "fencing_token", "acquired_at", "renewed_at", "expires_at", "ttl_ms", "maximum_lifetime_ms", "ended_at":
		return numbers
	}
	return identifiers
}

// fieldSite damages one field of a hash.
func fieldSite(state, name string, key func(w *populatedLock) string, field string, variants []variant, v verdict, readers []string) corruptionSite {
	s := corruptionSite{name: name + "/" + field, state: state}
	s.damages = append(s.damages, corruption{name: "missing", verdict: v, ops: readers, do: func(_ *testing.T, w *populatedLock) [][]string {
		return [][]string{{"HDEL", key(w), field}}
	}})
	for _, x := range variants {
		s.damages = append(s.damages, corruption{name: x.name, verdict: v, ops: readers, do: func(t *testing.T, w *populatedLock) [][]string {
			return [][]string{{"HSET", key(w), field, x.of(w.hash(t, key(w))[field])}}
		}})
	}
	return s
}

// keySite damages a key as such.
func keySite(state, name string, key func(w *populatedLock) string, v verdict, readers []string, more ...corruption) corruptionSite {
	s := corruptionSite{name: name, state: state}
	for kind, cmd := range map[string][]string{"a text": {"SET"}, "a list": {"RPUSH"}, "a stream": {"XADD"}, "a sorted set": {"ZADD"}, "a hash": {"HSET"}} {
		s.damages = append(s.damages, corruption{name: "is " + kind, verdict: v, ops: readers, do: func(t *testing.T, w *populatedLock) [][]string {
			k := key(w)
			if was, err := w.raw(t, "TYPE", k).ToString(); err != nil || was == map[string]string{"SET": "string", "RPUSH": "list", "XADD": "stream", "ZADD": "zset", "HSET": "hash"}[cmd[0]] || was == "none" {
				// A key of the right type is not damaged by it; a set, which the
				// store never has, takes its place.
				return [][]string{{"DEL", k}, {"SADD", k, "x"}}
			}
			args := map[string][]string{"SET": {k, "x"}, "RPUSH": {k, "x"}, "XADD": {k, "*", "x", "y"}, "ZADD": {k, "1", "x"}, "HSET": {k, "x", "y"}}[cmd[0]]
			return [][]string{{"DEL", k}, append(slices.Clone(cmd), args...)}
		}})
	}
	for _, d := range more {
		if d.ops == nil {
			d.ops = readers
		}
		if d.verdict == quarantined {
			d.verdict = v
		}
		s.damages = append(s.damages, d)
	}
	return s
}

// commandCorruption makes a damage of one command on a key.
func commandCorruption(name string, key func(w *populatedLock) string, cmd string, args ...string) corruption {
	return corruption{name: name, do: func(_ *testing.T, w *populatedLock) [][]string {
		return [][]string{append([]string{cmd, key(w)}, args...)}
	}}
}

// copyCorruption puts another lock's key in the place.
func copyCorruption(key, from func(w *populatedLock) string) corruption {
	return corruption{name: "another's", do: func(_ *testing.T, w *populatedLock) [][]string {
		return [][]string{{"COPY", from(w), key(w), "REPLACE"}}
	}}
}

// partSite damages one part of a text whose parts are separated by spaces.
func partSite(state, name string, key func(w *populatedLock) string, field func(w *populatedLock) string, parts, i int, variants []variant, readers []string) corruptionSite {
	s := corruptionSite{name: name, state: state}
	for _, x := range append([]variant{{"missing", nil}}, variants...) {
		s.damages = append(s.damages, corruption{name: x.name, ops: readers, do: func(t *testing.T, w *populatedLock) [][]string {
			p := strings.SplitN(w.hash(t, key(w))[field(w)], " ", parts)
			if x.of == nil {
				p = slices.Delete(p, i, i+1)
			} else {
				p[i] = x.of(p[i])
			}
			return [][]string{{"HSET", key(w), field(w), strings.Join(p, " ")}}
		}})
	}
	return s
}

// entrySite damages one member of the latest entry of the history.
func entrySite(state, field string, variants []variant, readers []string) corruptionSite {
	s := corruptionSite{name: "hist/" + field, state: state}
	edit := func(f func(m map[string]any)) func(t *testing.T, w *populatedLock) [][]string {
		return func(t *testing.T, w *populatedLock) [][]string {
			key := w.key(t, "hist", w.id)
			text, err := w.raw(t, "LINDEX", key, "0").ToString()
			require.NoError(t, err)
			var m map[string]any
			require.NoError(t, json.Unmarshal([]byte(text), &m))
			f(m)
			b, err := json.Marshal(m)
			require.NoError(t, err)
			return [][]string{{"LSET", key, "0", string(b)}}
		}
	}
	optional := field == "ended_by" || field == "reason" || field == "incident_id"
	if !optional {
		s.damages = append(s.damages, corruption{name: "missing", ops: readers, do: edit(func(m map[string]any) { delete(m, field) })})
	}
	s.damages = append(s.damages, corruption{name: "a number", ops: readers, do: edit(func(m map[string]any) { m[field] = 7 })})
	s.damages = append(s.damages, corruption{name: "an object", ops: readers, do: edit(func(m map[string]any) { m[field] = map[string]any{} })})
	for _, x := range variants {
		s.damages = append(s.damages, corruption{name: x.name, ops: readers, do: edit(func(m map[string]any) {
			v, _ := m[field].(string)
			m[field] = x.of(v)
		})})
	}
	return s
}

// corruptionSites is everything that can be damaged.
func corruptionSites(t *testing.T) []corruptionSite {
	t.Helper()
	key := func(name string) func(w *populatedLock) string {
		return func(w *populatedLock) string { return w.key(t, name, w.id) }
	}
	others := func(name string) func(w *populatedLock) string {
		return func(w *populatedLock) string { return w.key(t, name, w.other) }
	}
	shard := func(name string) func(w *populatedLock) string {
		return func(w *populatedLock) string { return w.shardKey(t, name, w.id) }
	}
	evidence := func(of func(w *populatedLock) leaseclient.Lease) func(w *populatedLock) string {
		return func(w *populatedLock) string { return w.shardKey(t, "lid:"+of(w).LeaseID, w.id) }
	}
	result := func(op string, principal, request func(w *populatedLock) string) func(w *populatedLock) string {
		return func(w *populatedLock) string {
			return w.shardKey(t, "idem:"+requestName(op, digestText(w.id.LockKey()), principal(w), request(w)), w.id)
		}
	}
	var out []corruptionSite

	// The active record.
	lease := key("lease")
	for _, field := range wireFields(t) {
		out = append(out, fieldSite("held", "lease", lease, field, variantsOf(field), quarantined, recordOps))
	}
	out = append(out, keySite("held", "lease", lease, quarantined, recordOps,
		commandCorruption("has no end at the store", lease, "PERSIST"), commandCorruption("unknown field", lease, "HSET", "extra", "1"), copyCorruption(lease, others("lease")),
		commandCorruption("ended", lease, "HSET", "state", "released"),
		corruption{name: "leaves the store before it ends", do: func(t *testing.T, w *populatedLock) [][]string {
			return [][]string{{"PEXPIREAT", lease(w), strconv.FormatInt(int64(w.active.ExpiresAt)-1, 10)}}
		}},
		corruption{name: "token is not the counter", do: func(_ *testing.T, w *populatedLock) [][]string {
			return [][]string{{"HSET", lease(w), "fencing_token", strconv.FormatUint(w.active.Token-1, 10)}}
		}},
		corruption{name: "lives longer than its lifetime", do: func(_ *testing.T, w *populatedLock) [][]string {
			return [][]string{{"HSET", lease(w), "maximum_lifetime_ms", "1"}}
		}},
		corruption{name: "stands longer than its ttl", do: func(_ *testing.T, w *populatedLock) [][]string {
			return [][]string{{"HSET", lease(w), "ttl_ms", "1"}}
		}},
		corruption{name: "is another lease under one token", do: func(_ *testing.T, w *populatedLock) [][]string {
			return [][]string{{"HSET", lease(w), "lease_id", w.released.LeaseID}}
		}},
	))

	// The durable half. Endings and counts do not know whose the lock is.
	fence := key("fence")
	blind := without(fenceOps, append(slices.Clone(ends), "count in flight", "read the log", "read quarantined", "inspect ended by id", "inspect forced by id")...)
	for _, field := range fenceFields {
		variants, readers := numbers, fenceOps
		switch field {
		case "v":
			variants = constants
		case "lock_key":
			variants = variantsOf("lock_key")
		case "identity":
			variants = []variant{constantVariant("empty", ""), constantVariant("garbage", "x"), constantVariant("six components", `["a","b","c","d","e","f"]`)}
		case "hwm_lease":
			variants = identifiers
		case "proved":
			variants = []variant{constantVariant("garbage", "x"), constantVariant("short", strings.Repeat("a", 39))}
		}
		out = append(out, fieldSite("held", "fence", fence, field, variants, quarantined, readers))
	}
	out = append(out, keySite("held", "fence", fence, quarantined, fenceOps,
		commandCorruption("gone", fence, "DEL"), commandCorruption("unknown field", fence, "HSET", "extra", "1"), commandCorruption("has an end at the store", fence, "EXPIRE", "100000"),
		copyCorruption(fence, others("fence")),
		corruption{name: "identity is another's", ops: blind, do: func(_ *testing.T, w *populatedLock) [][]string {
			return [][]string{{"HSET", fence(w), "identity", w.other.Canonical()}}
		}},
		corruption{name: "ahead of the record", ops: recordOps, do: func(_ *testing.T, w *populatedLock) [][]string {
			return [][]string{{"HSET", fence(w), "token", strconv.FormatUint(w.active.Token+1, 10)}}
		}},
		corruption{name: "mark above the counter", do: func(_ *testing.T, w *populatedLock) [][]string {
			return [][]string{{"HSET", fence(w), "hwm", strconv.FormatUint(w.active.Token+1, 10)}}
		}},
		corruption{name: "mark of another lease", ops: blind, do: func(_ *testing.T, w *populatedLock) [][]string {
			return [][]string{{"HSET", fence(w), "hwm_lease", w.released.LeaseID}}
		}},
		commandCorruption("mark below the log", fence, "HSET", "hwm", "1"), commandCorruption("positions behind the log", fence, "HSET", "seq", "3"),
		commandCorruption("counter is zero", fence, "HSET", "token", "0"), commandCorruption("mark has no lease", fence, "HSET", "hwm_lease", ""),
	))
	// Where mark or positions are behind, only the log tells.
	for i := range out[len(out)-1].damages {
		if d := &out[len(out)-1].damages[i]; strings.HasSuffix(d.name, "the log") {
			d.ops = logOps
		}
	}
	out = append(out, corruptionSite{name: "fence", state: "free", damages: []corruption{
		{name: "gone", ops: group([]string{"acquire", "acquire again", "release again", "force-release again", "inspect", "inspect by lease id", "history"}, claims, begins, ends), do: func(_ *testing.T, w *populatedLock) [][]string {
			return [][]string{{"DEL", fence(w)}}
		}},
		{name: "behind the history", ops: []string{"acquire", "acquire again", "inspect", "inspect by lease id", "history"}, do: func(_ *testing.T, w *populatedLock) [][]string {
			return [][]string{{"HSET", fence(w), "token", "1", "hwm", "1"}}
		}},
		{name: "gone with its history", ops: group([]string{"acquire"}, claims, begins, ends), do: func(_ *testing.T, w *populatedLock) [][]string {
			return [][]string{{"DEL", fence(w), w.key(t, "hist", w.id)}}
		}},
		{name: "gone with all but the endings", ops: []string{"acquire"}, do: func(_ *testing.T, w *populatedLock) [][]string {
			return [][]string{{"DEL", fence(w), w.key(t, "hist", w.id), w.key(t, "logq", w.id), w.key(t, "logm", w.id), w.key(t, "loge", w.id)}}
		}},
		{name: "identity is another's, which only a hash shows", ops: []string{"claim before", "claim for the sweep", "claim own", "claim own second"}, claimed: true,
			do: func(_ *testing.T, w *populatedLock) [][]string {
				return [][]string{{"HSET", fence(w), "identity", w.other.Canonical()}}
			}},
	}})

	// The marker. A namespace that is not ready is no damage.
	marker := shard("marker")
	for _, field := range markerFields {
		variants, v := numbers, reported
		switch field {
		case "version":
			variants = constants
		case "phase", "why":
			variants = nil
		case "history", "trusted":
			variants = digests
		}
		out = append(out, fieldSite("held", "marker", marker, field, variants, v, everything))
	}
	out = append(out, keySite("held", "marker", marker, reported, everything,
		commandCorruption("has an end at the store", marker, "EXPIRE", "100000"),
		corruption{name: "gone", verdict: refused, do: func(_ *testing.T, w *populatedLock) [][]string { return [][]string{{"DEL", marker(w)}} }},
		corruption{name: "not ready", verdict: refused, do: func(_ *testing.T, w *populatedLock) [][]string {
			return [][]string{{"HSET", marker(w), "phase", "held"}}
		}},
		corruption{name: "another generation", verdict: refused, do: func(_ *testing.T, w *populatedLock) [][]string {
			return [][]string{{"HSET", marker(w), "generation", "1"}}
		}},
		corruption{name: "another number of shards", verdict: refused, do: func(_ *testing.T, w *populatedLock) [][]string { return [][]string{{"HSET", marker(w), "spread", "5"}} }},
	))

	// First results.
	owner := func(w *populatedLock) string { return w.active.PrincipalID }
	acquired := result("acquire", owner, func(w *populatedLock) string { return w.acquired.RequestID })
	releasing := result("release", owner, func(w *populatedLock) string { return w.releasing.RequestID })
	forcing := result("force_release", func(w *populatedLock) string { return w.forcing.Admin.PrincipalID }, func(w *populatedLock) string { return w.forcing.RequestID })
	for _, r := range []struct {
		name   string
		key    func(w *populatedLock) string
		fields []string
		reader string
	}{
		{"idem of an acquisition", acquired, []string{"op", "digest", "lease_id", "acquired_at", "expires_at"}, "acquire again"},
		{"idem of a release", releasing, []string{"op", "digest", "lease_id"}, "release again"},
		{"idem of a force-release", forcing, []string{"op", "digest", "lease_id", "in_flight"}, "force-release again"},
	} {
		for _, field := range r.fields {
			variants := numbers
			switch field {
			case "op":
				variants = []variant{constantVariant("empty", ""), constantVariant("another", "renew")}
			case "digest":
				variants = digests
			case "lease_id":
				variants = identifiers
			}
			out = append(out, fieldSite("held", r.name, r.key, field, variants, quarantined, []string{r.reader}))
		}
		out = append(out, keySite("held", r.name, r.key, quarantined, []string{r.reader},
			commandCorruption("has no end at the store", r.key, "PERSIST"), commandCorruption("unknown field", r.key, "HSET", "extra", "1"),
			corruption{name: "result of another lease", do: func(_ *testing.T, w *populatedLock) [][]string {
				of := w.released.LeaseID
				if r.reader == "release again" {
					of = w.forced.LeaseID
				}
				return [][]string{{"HSET", r.key(w), "lease_id", of}}
			}}))
	}
	out = append(out, corruptionSite{name: "idem of an acquisition", state: "held", damages: []corruption{
		{name: "ends before it begins", ops: []string{"acquire again"}, do: func(_ *testing.T, w *populatedLock) [][]string {
			return [][]string{{"HSET", acquired(w), "expires_at", "1"}}
		}},
		{name: "stands longer than its ttl", ops: []string{"acquire again"}, do: func(_ *testing.T, w *populatedLock) [][]string {
			return [][]string{{"HSET", acquired(w), "acquired_at", "1"}}
		}},
	}})
	renewals := func(w *populatedLock) string { return w.shardKey(t, "rnw:"+w.active.LeaseID, w.id) }
	renewal := func(w *populatedLock) string {
		return requestName("renew", digestText(w.id.LockKey()), w.renewed.PrincipalID, w.renewed.RequestID)
	}
	for i, part := range []string{"digest", "renewed_at", "expires_at"} {
		variants := numbers
		if i == 0 {
			variants = digests
		}
		out = append(out, partSite("held", "rnw/"+part, renewals, renewal, 3, i, variants, []string{"renew again"}))
	}
	out = append(out, keySite("held", "rnw", renewals, quarantined, []string{"renew", "renew again"}, commandCorruption("has no end at the store", renewals, "PERSIST")))

	// Evidence of the lease that stands, and of two that have ended.
	for _, e := range []struct {
		name, state   string
		of            func(w *populatedLock) leaseclient.Lease
		readers, gone []string
	}{
		{"evidence of a standing lease", "held", func(w *populatedLock) leaseclient.Lease { return w.active }, group(takers, []string{"acquire again", "renew again"}), []string{"acquire again", "renew again"}},
		{"evidence of a lease that has run out", "late", func(w *populatedLock) leaseclient.Lease { return w.active }, retirements, nil},
		{"evidence of a released lease", "held", func(w *populatedLock) leaseclient.Lease { return w.released }, []string{"release again", "inspect ended by id"}, []string{"release again"}},
		{"evidence of a forced lease", "held", func(w *populatedLock) leaseclient.Lease { return w.forced }, []string{"force-release again", "inspect forced by id"}, []string{"force-release again"}},
	} {
		k := evidence(e.of)
		fields := wireFields(t)
		if e.state == "held" && e.gone != nil && !slices.Contains(e.gone, "renew again") {
			fields = append(fields, "ended_at")
		}
		for _, field := range fields {
			s := fieldSite(e.state, e.name, k, field, variantsOf(field), quarantined, e.readers)
			if field == "lock_key" {
				// It cannot be found by its lock any more; a reader by lease id
				// sees only the name that it asked for, or the other lock.
				for i := range s.damages {
					s.damages[i].ops = without(s.damages[i].ops, "inspect ended by id", "inspect forced by id")
				}
			}
			out = append(out, s)
		}
		s := keySite(e.state, e.name, k, quarantined, without(e.readers, "inspect ended by id", "inspect forced by id"),
			commandCorruption("has no end at the store", k, "PERSIST"), commandCorruption("unknown field", k, "HSET", "extra", "1"), copyCorruption(k, others("lease")))
		if e.gone != nil {
			s.damages = append(s.damages, corruption{name: "gone", ops: e.gone, do: func(_ *testing.T, w *populatedLock) [][]string { return [][]string{{"DEL", k(w)}} }})
		}
		out = append(out, s)
	}
	byID := []corruption{}
	of := evidence(func(w *populatedLock) leaseclient.Lease { return w.released })
	for name, cmd := range map[string][]string{
		"lock key missing": {"HDEL", "lock_key"}, "lock key empty": {"HSET", "lock_key", ""}, "lock key garbage": {"HSET", "lock_key", leaseclient.LockKeyPrefix + "x"},
	} {
		byID = append(byID, corruption{name: name, ops: []string{"inspect ended by id"}, subject: func(w *populatedLock) string { return w.released.LeaseID },
			do: func(_ *testing.T, w *populatedLock) [][]string {
				return [][]string{append([]string{cmd[0], of(w)}, cmd[1:]...)}
			}})
	}
	byID = append(byID, corruption{name: "a text", ops: []string{"inspect ended by id"}, subject: func(w *populatedLock) string { return w.released.LeaseID },
		do: func(_ *testing.T, w *populatedLock) [][]string { return [][]string{{"SET", of(w), "x"}} }})
	byID = append(byID, corruption{name: "lock key of another lock", ops: []string{"inspect ended by id"}, subject: func(w *populatedLock) string { return digestText(w.other.LockKey()) },
		do: func(_ *testing.T, w *populatedLock) [][]string {
			return [][]string{{"HSET", of(w), "lock_key", w.other.LockKey()}}
		}})
	out = append(out, corruptionSite{name: "evidence by lease id", state: "held", damages: byID})

	// The history.
	hist := key("hist")
	historyReaders := map[string][]string{"held": {"history"}, "free": {"history", "acquire", "inspect"}}
	for state, readers := range historyReaders {
		for _, field := range append(wireFields(t), "ended_at", "ended_by", "reason", "incident_id") {
			variants := variantsOf(field)
			switch field {
			case "ended_by", "reason", "incident_id":
				variants = nil
			}
			out = append(out, entrySite(state, field, variants, readers))
		}
		out = append(out, keySite(state, "hist", hist, quarantined, readers,
			commandCorruption("has no end at the store", hist, "PERSIST"), commandCorruption("entry is no JSON", hist, "LPUSH", "x"), commandCorruption("entry is a list", hist, "LPUSH", "[]"), commandCorruption("entry is empty", hist, "LPUSH", ""),
		))
	}
	out = append(out, keySite("held", "hist", hist, quarantined, takers, commandCorruption("has no end at the store", hist, "PERSIST")))
	out = append(out, keySite("late", "hist", hist, quarantined, retirements, commandCorruption("has no end at the store", hist, "PERSIST")))
	out = append(out, corruptionSite{name: "hist", state: "held", damages: []corruption{{name: "out of order", ops: []string{"history"}, do: func(t *testing.T, w *populatedLock) [][]string {
		v, err := w.raw(t, "LINDEX", hist(w), "-1").ToString()
		require.NoError(t, err)
		return [][]string{{"LPUSH", hist(w), v}}
	}}}})

	// The indexes.
	for i, by := range []string{"owner", "target", "program"} {
		parts := [][]string{{"tenant-main", "program-a", "prn_one"}, {"tenant-main", "program-a", "ns"}, {"tenant-main", "program-a"}}[i]
		index := func(w *populatedLock) string {
			p := parts
			if by == "target" {
				p = append(slices.Clone(parts), w.id.TargetID)
			}
			return w.indexKey(t, by, p...)
		}
		out = append(out, keySite("held", "ix by "+by, index, quarantined, takers))
		out = append(out, keySite("late", "ix by "+by, index, quarantined, without(retirements, "list by program")))
		out = append(out, keySite("held", "ix by "+by, index, reported, []string{"list by " + by}))
		if by != "owner" {
			// An acquisition by somebody else writes to these two.
			out = append(out, keySite("free", "ix by "+by, index, quarantined, []string{"acquire"}))
		}
		row := "!not a digest"
		out = append(out, corruptionSite{name: "ix by " + by, state: "held", damages: []corruption{{
			name: "row names no lock", ops: []string{"list by " + by}, subject: func(*populatedLock) string { return row },
			do: func(_ *testing.T, w *populatedLock) [][]string { return [][]string{{"ZADD", index(w), "0", row}} },
		}}})
	}

	// The commit log.
	logq, logm, loge, done, doneq, claim := key("logq"), key("logm"), key("loge"), key("done"), key("doneq"), key("claim")
	free := group([]string{"acquire"}, claims, begins, ends)
	for state, readers := range map[string][]string{"held": logOps, "free": free} {
		loses := func(name string, k func(w *populatedLock) string, cmd string, args ...string) corruption {
			return commandCorruption(name, k, cmd, args...)
		}
		out = append(out,
			keySite(state, "logq", logq, quarantined, readers, loses("gone", logq, "DEL"), loses("has an end at the store", logq, "EXPIRE", "100000"),
				loses("first entry missing", logq, "ZREM", "commit_1"), loses("second entry missing", logq, "ZREM", "commit_2"),
				loses("entry of another", logq, "ZADD", "0", "commit_x"), loses("position is negative", logq, "ZADD", "-1", "commit_1"),
				loses("position is a fraction", logq, "ZADD", "1.5", "commit_1"), loses("position is ahead", logq, "ZADD", "99", "commit_2"),
				loses("position is over the limit", logq, "ZADD", "9007199254740994", "commit_2"), loses("position is infinite", logq, "ZADD", "inf", "commit_2"),
				loses("entries swapped", logq, "ZADD", "4", "commit_1", "3", "commit_2")),
			keySite(state, "logm", logm, quarantined, readers, loses("gone", logm, "DEL"), loses("has an end at the store", logm, "EXPIRE", "100000"),
				loses("first entry missing", logm, "HDEL", "commit_1"), loses("second entry missing", logm, "HDEL", "commit_2"), loses("entry of another", logm, "HSET", "commit_x", "x"),
				copyCorruption(logm, others("logm"))),
			keySite(state, "loge", loge, quarantined, readers, loses("has an end at the store", loge, "EXPIRE", "100000"), loses("effect of another", loge, "HSET", "commit_x", "x")),
			keySite(state, "done", done, quarantined, readers, loses("gone", done, "DEL"), loses("has no end at the store", done, "PERSIST"),
				loses("one missing", done, "HDEL", "commit_done"), loses("one too many", done, "HSET", "commit_x", "x")),
			keySite(state, "doneq", doneq, quarantined, readers, loses("gone", doneq, "DEL"), loses("has no end at the store", doneq, "PERSIST"),
				loses("one missing", doneq, "ZREM", "commit_done"), loses("one too many", doneq, "ZADD", "1", "commit_x")),
			keySite(state, "qtn", key("qtn"), quarantined, readers, loses("gone", key("qtn"), "DEL")),
			keySite(state, "qte", key("qte"), quarantined, readers, loses("effect of another", key("qte"), "HSET", "commit_x", "x")),
			keySite(state, "claim", claim, quarantined, readers),
			keySite(state, "unsettled", shard("unsettled"), quarantined, readers),
		)
	}
	first, second := func(*populatedLock) string { return "commit_1" }, func(*populatedLock) string { return "commit_2" }
	secondOps := []string{"begin second again", "end second", "end by receipt", "end 2nd by receipt", "claim before", "claim own second"}
	for i, part := range []string{"version", "seq", "token", "accepted_at", "not_after", "expires_at", "bytes", "attempt", "digest", "kind", "lease_id", "execution_id", "trace_id"} {
		variants := numbers
		switch part {
		case "version":
			variants = constants
		case "digest":
			variants = digests
		case "kind":
			variants = []variant{constantVariant("empty", ""), constantVariant("unknown", "message")}
		case "attempt", "lease_id", "execution_id", "trace_id":
			variants = identifiers
		}
		one, two := partSite("held", "logm/"+part, logm, first, 14, i, variants, logOps), partSite("held", "logm/second/"+part, logm, second, 14, i, variants, secondOps)
		if i >= 10 {
			// A word of the target, which may hold spaces, takes the place of what
			// is missing. Only who reads the effect sees that the size is wrong.
			one.damages[0].ops, two.damages[0].ops = []string{"claim before", "claim own", "quarantine"}, []string{"claim before", "claim own second"}
		}
		out = append(out, one, two)
	}
	another := []variant{{"another of its length", func(v string) string { return strings.Repeat("z", len(v)) }}}
	for part, i := range map[string]int{"digest": 8, "kind": 9, "target": 13} {
		x := another
		switch part {
		case "digest":
			x = []variant{constantVariant("another", strings.Repeat("0", 32))}
		case "kind":
			x = []variant{constantVariant("another", "document")}
		}
		s := partSite("held", "logm/"+part, logm, first, 14, i, x, []string{"claim before", "claim own"})
		s.damages = s.damages[1:]
		s.damages[0].claimed = true
		out = append(out, s)
	}
	readsEffect := []string{"claim before", "claim own", "quarantine"}
	effect := func(name string, claimed bool, readers []string, f func(v string) string) corruption {
		return corruption{name: name, claimed: claimed, ops: readers, do: func(t *testing.T, w *populatedLock) [][]string {
			return [][]string{{"HSET", loge(w), "commit_1", f(w.hash(t, loge(w))["commit_1"])}}
		}}
	}
	out = append(out, corruptionSite{name: "loge", state: "held", damages: []corruption{
		{name: "gone", ops: readsEffect, do: func(_ *testing.T, w *populatedLock) [][]string { return [][]string{{"DEL", loge(w)}} }},
		{name: "effect missing", ops: readsEffect, do: func(_ *testing.T, w *populatedLock) [][]string { return [][]string{{"HDEL", loge(w), "commit_1"}} }},
		effect("effect cut", false, readsEffect, func(v string) string { return v[1:] }),
		effect("effect longer", false, readsEffect, func(v string) string { return v + "x" }),
		effect("another of its length", true, []string{"claim before", "claim own"}, func(v string) string { return strings.Repeat("z", len(v)) }),
	}})
	for i, part := range []string{"outcome", "seq", "accepted_at", "not_after", "expires_at", "ended_at", "digest"} {
		variants := numbers
		switch part {
		case "outcome":
			variants = []variant{constantVariant("empty", ""), constantVariant("unknown", "unknown"), constantVariant("open", "open")}
		case "digest":
			variants = digests
		}
		out = append(out, partSite("held", "done/"+part, done, func(*populatedLock) string { return "commit_done" }, 7, i, variants, []string{"begin ended again", "claim own ended"}))
	}
	claimOps := group(claims, ends, []string{"unclaim"})
	out = append(out, fieldSite("held", "claim", claim, "claimer", identifiers, quarantined, claimOps),
		fieldSite("held", "claim", claim, "until", numbers, quarantined, claimOps),
		keySite("held", "claim", claim, quarantined, []string{"unclaim"}, commandCorruption("has no end at the store", claim, "PERSIST"), commandCorruption("unknown field", claim, "HSET", "extra", "1")))
	out[len(out)-1].damages[len(out[len(out)-1].damages)-1].ops = claimOps
	out[len(out)-1].damages[len(out[len(out)-1].damages)-2].ops = claimOps

	// What is set aside.
	qtn, qte := key("qtn"), key("qte")
	aside := func(*populatedLock) string { return "commit_aside" }
	for i, part := range []string{"version", "seq", "token", "accepted_at", "not_after", "expires_at", "bytes", "attempt", "digest", "kind", "lease_id", "execution_id", "trace_id", "target"} {
		variants := numbers
		switch part {
		case "version":
			variants = constants
		case "digest":
			variants = digests
		case "kind":
			variants = []variant{constantVariant("empty", ""), constantVariant("unknown", "message"), constantVariant("another", "document")}
		case "attempt", "lease_id", "execution_id", "trace_id":
			variants = identifiers
		case "target":
			variants = another
		}
		out = append(out, partSite("held", "qtn/"+part, qtn, aside, 14, i, variants, []string{"read quarantined"}))
	}
	out = append(out,
		keySite("held", "qtn", qtn, quarantined, []string{"read quarantined", "take out of quarantine"}),
		keySite("held", "qte", qte, quarantined, []string{"read quarantined", "take out of quarantine"}),
		corruptionSite{name: "qte", state: "held", damages: []corruption{
			{name: "effect missing", ops: []string{"read quarantined"}, do: func(_ *testing.T, w *populatedLock) [][]string { return [][]string{{"DEL", qte(w)}} }},
			{name: "another effect", ops: []string{"read quarantined"}, do: func(_ *testing.T, w *populatedLock) [][]string {
				return [][]string{{"HSET", qte(w), "commit_aside", "x"}}
			}},
		}},
		keySite("held", "aside", shard("aside"), quarantined, []string{"quarantine", "take out of quarantine"}),
		keySite("held", "aside", shard("aside"), reported, []string{"list quarantined"}, commandCorruption("row names no lock", shard("aside"), "ZADD", "0", "x")),
	)

	// What is the shard's.
	out = append(out, keySite("held", "unsettled", shard("unsettled"), reported, []string{"list unsettled locks"},
		commandCorruption("row names no lock", shard("unsettled"), "ZADD", "1", "x")))
	out = append(out, keySite("held", "audit", shard("audit"), quarantined, []string{"force-release", "revoke"}))
	return out
}

// indexKey names an index as index_of does in scripts/lib.
func (w *populatedLock) indexKey(t *testing.T, kind string, parts ...string) string {
	t.Helper()
	s := kind
	for _, p := range parts {
		s += fmt.Sprintf(" %d:%s", len(p), p)
	}
	sum, err := w.raw(t, "EVAL", "return redis.sha1hex(ARGV[1])", "0", s).ToString()
	require.NoError(t, err)
	return w.shardKey(t, "ix:"+sum, w.id)
}

// state returns one of the three by name.
func (w *populatedLock) state(name string) map[string]stored {
	return map[string]map[string]stored{"held": w.held, "free": w.free, "late": w.late}[name]
}

func TestEveryCorruptionIsRefusedListedReportedAndLeftAlone(t *testing.T) {
	t.Parallel()
	w := newPopulatedLock(t)

	// Without damage every operation does what it says; so what follows shows
	// what the damage does.
	for _, state := range []string{"held", "free", "late"} {
		for _, name := range everything {
			w.restore(t, w.state(state))
			w.alerts = nil
			if err := ops[name].run(t, w); leaseclient.CodeOf(err) != ops[name].sound[state] || len(w.alerts) > 0 {
				t.Errorf("%s, %s: %v, alerts %v", state, name, err, w.alerts)
			}
		}
	}
	if t.Failed() {
		return
	}
	// The table names every field that is there.
	for name, fields := range map[string][]string{
		w.key(t, "lease", w.id): wireFields(t), w.key(t, "fence", w.id): fenceFields, w.shardKey(t, "marker", w.id): append(slices.Clone(markerFields), otherMarkerFields...),
		w.key(t, "claim", w.id): {"claimer", "until"},
	} {
		w.restore(t, w.held)
		if there := slices.Sorted(maps.Keys(w.hash(t, name))); !slices.Equal(there, slices.Sorted(slices.Values(fields))) {
			t.Errorf("%s has the fields %v, the table %v", name, there, fields)
		}
	}
	corruptKey := w.shardKey(t, "corrupt", w.id)
	want, ran := 0, 0
	for _, s := range corruptionSites(t) {
		w.restore(t, w.state(s.state))
		sound := w.digests(t)
		for _, d := range s.damages {
			want += len(d.ops)
			damaged := func() map[string]stored {
				w.restore(t, w.state(s.state))
				for _, cmd := range d.do(t, w) {
					w.raw(t, cmd...)
				}
				now := w.digests(t)
				if maps.Equal(now, sound) {
					t.Errorf("%s, %s, %s: nothing was damaged", s.state, s.name, d.name)
				}
				return now
			}
			before := damaged()
			for i, name := range d.ops {
				ran++
				w.alerts = nil
				err := ops[name].run(t, w)
				fail := func(format string, args ...any) {
					t.Helper()
					t.Errorf("%s, %s, %s: %s: %s", s.state, s.name, d.name, name, fmt.Sprintf(format, args...))
				}
				listing := strings.HasPrefix(name, "list by") && d.verdict == quarantined
				switch {
				case listing && err == nil:
					if w.told && d.subject == nil {
						fail("the damaged row is in the page")
					}
				case leaseclient.CodeOf(err) != leaseclient.CodeUnavailable || (d.verdict != refused) != errors.Is(err, ErrCorrupt):
					fail("%v", err)
				}
				if d.verdict != refused && (len(w.alerts) != 1 || w.alerts[0].Kind != AlertCorrupt) {
					fail("alerts %v", w.alerts)
				}
				list, err := w.raw(t, "EVAL", "local v = redis.call('HGETALL', KEYS[1]) redis.call('DEL', KEYS[1]) return v", "1", corruptKey).AsStrMap()
				require.NoError(t, err)
				if d.verdict == quarantined {
					subject := digestText(w.id.LockKey())
					if d.subject != nil {
						subject = d.subject(w)
					}
					if list[subject] == "" {
						fail("listed as corrupt is %v", list)
					}
				} else if len(list) > 0 {
					fail("a lock is listed as corrupt")
				}
				// A change stays, so one comparison covers all operations before it.
				if i < len(d.ops)-1 && !d.claimed {
					continue
				}
				after := w.digests(t)
				changed := maps.Clone(before)
				maps.DeleteFunc(changed, func(k string, v stored) bool { return after[k] == v })
				for k, v := range after {
					if before[k] != v {
						changed[k] = v
					}
				}
				if d.claimed {
					delete(changed, w.key(t, "claim", w.id))
					delete(changed, w.key(t, "tried", w.id))
				}
				if len(changed) > 0 {
					fail("this operation or an earlier one has changed %v", slices.Collect(maps.Keys(changed)))
				}
				if !maps.Equal(before, after) {
					before = damaged()
				}
			}
		}
	}
	t.Logf("%d cases of damage ran", ran)
	if ran != want || ran < 18_000 {
		t.Errorf("%d cases ran, want %d and not less than 18000", ran, want)
	}
}

func TestCorruptionIsRefusedWhenItCannotBeListed(t *testing.T) {
	t.Parallel()
	w := newPopulatedLock(t)
	list := w.shardKey(t, "corrupt", w.id)
	for name, cmd := range map[string][]string{
		"the list is of the wrong type": {"SET", list, "x"},
		"the list is full":              {"EVAL", "for i = 1, 1000 do redis.call('HSET', KEYS[1], i, 'x') end", "1", list},
	} {
		w.restore(t, w.held)
		w.raw(t, "HDEL", w.key(t, "lease", w.id), "trace_id")
		w.raw(t, cmd...)
		before := w.digests(t)
		w.alerts = nil
		err := ops["acquire"].run(t, w)
		assert.Equal(t, leaseclient.CodeUnavailable, leaseclient.CodeOf(err), name)
		assert.ErrorIs(t, err, ErrCorrupt, name)
		if len(w.alerts) != 1 || w.alerts[0].Kind != AlertCorrupt {
			t.Errorf("%s: alerts %v", name, w.alerts)
		}
		if !maps.Equal(w.digests(t), before) {
			t.Errorf("%s: something was changed", name)
		}
	}
}

func TestCorruptMarkerOfTheNamespaceIsNotReadyAndReported(t *testing.T) {
	t.Parallel()
	w := newPopulatedLock(t)
	first := fmt.Sprintf("{%s:s0}:marker", w.ns)
	for _, field := range markerFields {
		w.restore(t, w.held)
		w.raw(t, "HDEL", first, field)
		before := w.digests(t)
		w.alerts = nil
		err := w.Ready(t.Context())
		assert.Equal(t, leaseclient.CodeUnavailable, leaseclient.CodeOf(err), field)
		assert.ErrorIs(t, err, ErrCorrupt, field)
		if len(w.alerts) != 1 || w.alerts[0].Kind != AlertCorrupt {
			t.Errorf("%s: alerts %v", field, w.alerts)
		}
		// Nor is it made again over the damage.
		if _, err := w.Init(t.Context(), InitOptions{Shards: 4}); err == nil {
			t.Errorf("%s: the namespace was made over it", field)
		}
		if !maps.Equal(w.digests(t), before) {
			t.Errorf("%s: something was changed", field)
		}
	}
}

func TestAtTheCeilingAcquisitionIsRefusedWithAnAlertAndNothingChanges(t *testing.T) {
	t.Parallel()
	w := newPopulatedLock(t)
	w.restore(t, w.free)
	fence := w.key(t, "fence", w.id)
	w.raw(t, "HSET", fence, "token", strconv.FormatUint(leaseclient.MaxToken-1, 10))
	// The lock is settled, so that the last token can be used.
	w.end(t, w.active, settler, leaseclient.OutcomeConfirmed, "1", "2")
	last := w.acquire(t, w.id, "one").Lease
	if last.Token != leaseclient.MaxToken {
		t.Fatalf("token %d, want the last one", last.Token)
	}
	_, err := w.Renew(t.Context(), renewRequest(last))
	assert.NoError(t, err, "renew under the last token")
	w.begin(t, last, "last")
	w.end(t, last, "", leaseclient.OutcomeConfirmed, "last")
	w.release(t, last)
	before := w.digests(t)
	for range 3 {
		w.alerts = nil
		_, err := w.Acquire(t.Context(), acquireRequest(w.id, "two"))
		if leaseclient.CodeOf(err) != leaseclient.CodeUnavailable || !errors.Is(err, ErrExhausted) {
			t.Errorf("at the ceiling: %v", err)
		}
		if len(w.alerts) != 1 || w.alerts[0].Kind != AlertExhausted || w.alerts[0].Identity != w.id {
			t.Errorf("alerts %v", w.alerts)
		}
	}
	if got := w.counter(t, w.id); got != leaseclient.MaxToken {
		t.Errorf("the counter is %d", got)
	}
	if !maps.Equal(w.digests(t), before) {
		t.Error("a refused acquisition changed something")
	}
}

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
		id := testIdentity(uniqueKey())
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

func TestPayloadOfAnotherSizeIsNotQuarantined(t *testing.T) {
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
