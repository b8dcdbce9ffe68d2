package journal

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/valkey-io/valkey-go"
	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/journalstore"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/minivalkey"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
)

// fixture is a writer on a new namespace of the real server.
type fixture struct {
	*Writer
	t     *testing.T
	store *journalstore.Store
	drops int64
	// url and namespace say where the store is.
	url, namespace string
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	return fixtureAt(t, leasetest.Service(t, "FENCERIDER_TEST_VALKEY_URL"))
}

func fixtureAt(t *testing.T, url string) *fixture {
	t.Helper()
	namespace := leaseclient.NewID("fencerider")
	store, err := valkeystore.Open(valkeystore.Options{URL: url, Namespace: namespace, AllowVolatile: true})
	require.NoError(t, err)
	t.Cleanup(store.Close)
	_, err = store.Init(t.Context(), valkeystore.InitOptions{Shards: 2})
	require.NoError(t, err)
	journal := journalstore.New(store)
	f := writerOn(t, journal)
	f.store = journal
	f.url = url
	f.namespace = namespace
	return f
}

func writerOn(t *testing.T, store BatchWriter) *fixture {
	f := &fixture{t: t}
	f.Writer = NewWriter(Options{
		Store:     store,
		Sidecar:   Sidecar{Principal: "me", Instance: "instance", Host: "host", PID: 7},
		Scope:     func() leaseclient.Identity { return leaseclient.Identity{TenantID: "home"} },
		OnDropped: func(n int64) { f.drops += n },
		Logger:    zap.NewNop(),
	})
	return f
}

func newRecord(outcome jobs.Outcome, key string, token uint64) jobs.Record {
	return jobs.Record{At: time.Now(), Outcome: outcome, Lock: fencetest.Ref(key, 0).Identity, Token: token, Label: jobs.Label{Queue: "jobs", MessageID: "id-" + key}}
}

func allVisible(string, leaseclient.Identity) bool { return true }

func (f *fixture) write(all ...jobs.Record) {
	f.t.Helper()
	for _, r := range all {
		f.Add(r)
	}
	require.NoError(f.t, f.flush(f.t.Context()))
}

func (f *fixture) read(keys ...string) Result {
	f.t.Helper()
	found, err := Read(f.t.Context(), f.store, Query{Outcomes: Outcomes, Keys: keys, Visible: allVisible, Limit: 2 * MaxRows})
	require.NoError(f.t, err)
	return found
}

func (f *fixture) counted(outcome jobs.Outcome) (total int64) {
	f.t.Helper()
	day, err := LastDay(f.t.Context(), f.store, allVisible)
	require.NoError(f.t, err)
	for _, n := range day.Counts[outcome] {
		total += n
	}
	return total
}

// embeddedStore starts the server that `fencerider dev` has built in, and returns its URL.
func embeddedStore(t *testing.T) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	var server sync.WaitGroup
	server.Go(func() { assert.NoError(t, minivalkey.Serve(t.Context(), l)) })
	t.Cleanup(server.Wait)
	return "valkey://" + l.Addr().String()
}

func TestEqualOutcomesShareRowWithLatestTokens(t *testing.T) {
	for _, f := range []*fixture{newFixture(t), fixtureAt(t, embeddedStore(t))} {
		for token := range uint64(6) {
			f.write(newRecord(jobs.Repeated, "a", 2*token+1), newRecord(jobs.Repeated, "a", 2*token+2))
		}

		rows := f.read().Rows
		require.Len(t, rows, 1)
		assert.EqualValues(t, 12, rows[0].Times)
		assert.Equal(t, []uint64{12, 11, 10, 9, 8, 7, 6, 5, 4, 3}, rows[0].Tokens)
		assert.InDelta(t, time.Now().UnixMilli(), int64(rows[0].First), 600_000)
		assert.EqualValues(t, 12, f.counted(jobs.Repeated))
	}
}

func TestLateBatchKeepsLatestOutcome(t *testing.T) {
	punctual := newFixture(t)
	late := writerOn(t, punctual.store)
	late.opts.Sidecar.Host = "late"
	late.Add(newRecord(jobs.Repeated, "a", 1))
	late.backdate(time.Hour)

	punctual.write(newRecord(jobs.Repeated, "a", 2))
	late.write()

	row := punctual.read().Rows[0]
	assert.Equal(t, "host", row.Host)
	assert.Equal(t, []uint64{2, 1}, row.Tokens)
	assert.InDelta(t, 60, row.At.Sub(row.First).Minutes(), 1)
}

// backdate makes the pending rows older.
func (f *fixture) backdate(d time.Duration) {
	for id, r := range f.pending.rows {
		r.First = r.First.Add(-d)
		r.At = r.At.Add(-d)
		f.pending.rows[id] = r
	}
}

func TestRowsAreDeletedAfterTwoWeeks(t *testing.T) {
	f := newFixture(t)
	f.Add(newRecord(jobs.Rejected, "old", 1))
	f.backdate(Retention + time.Hour)

	f.write(newRecord(jobs.Rejected, "new", 1))

	names, err := f.store.Names(t.Context(), "rejected")
	require.NoError(t, err)
	assert.Len(t, names, 1)
}

func TestFloodEvictsOnlySameOutcomeAndIsFullyCounted(t *testing.T) {
	f := newFixture(t)
	f.write(newRecord(jobs.ResultLost, "precious", 1), newRecord(jobs.Rejected, "first", 1))
	first, err := f.store.Names(t.Context(), "rejected")
	require.NoError(t, err)

	const rounds, perRound = 6, maxPending + 10
	for n := range rounds * perRound {
		if f.Add(newRecord(jobs.Rejected, fmt.Sprint("flood-", n), 1)); (n+1)%perRound == 0 {
			f.write()
		}
	}

	found := f.read()
	assert.Len(t, found.Rows, MaxRows+1)
	assert.Len(t, f.read("precious").Rows, 1)
	displaced, err := f.store.Entries(t.Context(), "rejected", first)
	require.NoError(t, err)
	assert.Empty(t, displaced)
	assert.Equal(t, []jobs.Outcome{jobs.Rejected}, found.Full)
	assert.NotZero(t, found.LastGap)
	assert.EqualValues(t, rounds*10, f.drops)
	assert.EqualValues(t, rounds*perRound+1, f.counted(jobs.Rejected))
}

func TestStormOfRetriesEvictsNoOtherOutcome(t *testing.T) {
	f := newFixture(t)
	f.write(newRecord(jobs.ResultLost, "a", 1), newRecord(jobs.Rejected, "a", 2), lateError(newRecord(jobs.Acknowledged, "a", 3), "boom"))
	retry := func(key string, token uint64) jobs.Record {
		r := newRecord(jobs.Acknowledged, key, token)
		r.Retried, r.Cancellable, r.Digest = true, true, fmt.Sprint(token)
		return r
	}

	for n := range MaxRows + maxPending {
		if f.Add(retry(fmt.Sprint("storm-", n), 1)); (n+1)%maxPending == 0 {
			f.write()
		}
	}
	f.write(retry("z", 1), lateError(retry("z", 2), "down"))

	assert.Equal(t, []jobs.Outcome{jobs.Retried}, f.read().Full)
	assert.Len(t, f.read("a").Rows, 3)
	rows := f.read("z").Rows
	require.Len(t, rows, 1)
	assert.Equal(t, "retried down 2", fmt.Sprint(rows[0].Outcome, " ", rows[0].Error, " ", rows[0].Times))
}

// lostReply is a store whose next write takes effect, and fails.
type lostReply struct {
	*journalstore.Store
	done bool
}

func (s *lostReply) Write(ctx context.Context, b journalstore.Batch) (int64, error) {
	n, err := s.Store.Write(ctx, b)
	if !s.done {
		s.done = true
		return 0, errors.New("the reply is lost")
	}
	return n, err
}

func TestResentBatchCountsOnce(t *testing.T) {
	f := newFixture(t)
	f.opts.Store = &lostReply{Store: f.store}
	f.Add(newRecord(jobs.Rejected, "a", 1))
	require.Error(t, f.flush(t.Context()))

	f.write(newRecord(jobs.Rejected, "b", 1))

	assert.EqualValues(t, 1, f.read("a").Rows[0].Times)
	assert.EqualValues(t, 2, f.counted(jobs.Rejected))
}

// corrupt replaces a key of the journal by a key of another type.
func (f *fixture) corrupt(key string) {
	f.t.Helper()
	options, err := valkey.ParseURL(strings.Replace(f.url, "valkey://", "redis://", 1))
	require.NoError(f.t, err)
	options.DisableCache = true
	options.ForceSingleClient = true
	client, err := valkey.NewClient(options)
	require.NoError(f.t, err)
	defer client.Close()
	push := client.B().Lpush().Key("{" + f.namespace + ":s0}:journal:" + key).Element("damage")
	require.NoError(f.t, client.Do(f.t.Context(), push.Build()).Error())
}

func TestRowsThatTheScriptFailsToWriteAreCounted(t *testing.T) {
	today := fmt.Sprint("day:", time.Now().Unix()/(24*3600))
	for damaged, lost := range map[string]int64{"rejected": 3, "rejected:order": 3, today: 0} {
		f := newFixture(t)
		f.corrupt(damaged)
		for _, key := range []string{"a", "a", "b"} {
			f.Add(newRecord(jobs.Rejected, key, 1))
		}
		f.Add(newRecord(jobs.Repeated, "c", 1))

		_ = f.flush(t.Context()) // the next call sends a failed batch again
		f.write()

		found, err := Read(t.Context(), f.store, Query{Outcomes: []jobs.Outcome{jobs.Repeated}, Visible: allVisible, Limit: 1})
		require.NoError(t, err)
		assert.Equal(t, lost, f.drops, damaged)
		assert.Equal(t, lost > 0, found.LastGap != 0, "readers are told of the gap, with a damaged %s", damaged)
		assert.Len(t, found.Rows, 1, "the other list has its row, with a damaged %s", damaged)
	}
}

// lateError returns the amendment of a record.
func lateError(r jobs.Record, text string) jobs.Record {
	r.Error = text
	r.Amends = true
	return r
}

func TestLateErrorAmendsItsRowAndCountsOnce(t *testing.T) {
	for _, f := range []*fixture{newFixture(t), fixtureAt(t, embeddedStore(t))} {
		pending := newRecord(jobs.Rejected, "pending", 1)
		written := newRecord(jobs.Rejected, "written", 2)
		acknowledged := newRecord(jobs.Acknowledged, "acknowledged", 3)
		withoutRow := newRecord(jobs.Rejected, "without-a-row", 4)

		f.write(pending, lateError(pending, "first"), written, acknowledged)
		f.write(lateError(written, "second"), lateError(acknowledged, "third"), lateError(withoutRow, "fourth"))

		var got []string
		for _, r := range f.read().Rows {
			got = append(got, fmt.Sprint(r.Outcome, " ", r.Key(), " ", r.Error, " ", r.Times, r.Tokens))
		}
		assert.ElementsMatch(t, []string{"rejected pending first 1 [1]", "rejected written second 1 [2]", "raised acknowledged third 1 [3]"}, got)
		assert.EqualValues(t, 2, f.counted(jobs.Rejected))
		assert.EqualValues(t, 1, f.counted(jobs.Raised))
	}
}

func TestLateErrorDoesNotOverwriteLaterOutcome(t *testing.T) {
	f := newFixture(t)
	earlier := newRecord(jobs.Requeued, "a", 1)
	earlier.At = earlier.At.Add(-time.Second)
	later := newRecord(jobs.Requeued, "a", 2)
	later.Error = "of the later run"

	f.write(earlier, later, lateError(earlier, "of the earlier run"))
	f.write(lateError(earlier, "of the earlier run"))

	row := f.read().Rows[0]
	assert.Equal(t, "of the later run", row.Error)
	assert.Equal(t, []uint64{2, 1}, row.Tokens)
}

func TestHealthyAndExemptJobsGetNoRow(t *testing.T) {
	f := newFixture(t)
	exempt := func(outcome jobs.Outcome) jobs.Record {
		return jobs.Record{At: time.Now(), Outcome: outcome, Exempt: true}
	}

	f.write(newRecord(jobs.Acknowledged, "a", 1), exempt(jobs.Rejected), exempt(jobs.Requeued), exempt(jobs.ResultLost))

	rows := f.read().Rows
	require.Len(t, rows, 1)
	assert.Equal(t, jobs.ResultLost, rows[0].Outcome)
	assert.Equal(t, "home", rows[0].Lock.TenantID)
}

func TestKeyOfOutOfScopeWriteIsHidden(t *testing.T) {
	f := newFixture(t)
	r := newRecord(jobs.ResultLost, "mine", 1)
	r.WriteLock = leaseclient.Identity{TenantID: "other", TargetID: "secret"}
	r.Refusal = "no lease of secret: lease_lost"
	r.RefusalCode = leaseclient.CodeLost
	f.write(r)

	found, err := Read(t.Context(), f.store, Query{Outcomes: Outcomes, Limit: 1, Visible: func(_ string, id leaseclient.Identity) bool { return id.TenantID != "other" }})

	require.NoError(t, err)
	require.Len(t, found.Rows, 1)
	assert.Equal(t, "lease_lost", found.Rows[0].Refusal)
	assert.Zero(t, found.Rows[0].WriteLock)
}

// downStore fails, and notes when it was called.
type downStore struct {
	calls []time.Time
}

func (s *downStore) Write(context.Context, journalstore.Batch) (int64, error) {
	s.calls = append(s.calls, time.Now())
	return 0, errors.New("the store is down")
}

func TestWriterCallsOnlyForFailuresAndBacksOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := &downStore{}
		attempts := func(outcome jobs.Outcome) {
			f := writerOn(t, store)
			f.Add(newRecord(outcome, "a", 1))
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
			defer cancel()
			f.Run(ctx)
		}

		attempts(jobs.Acknowledged)
		require.Empty(t, store.calls)

		attempts(jobs.Rejected)
		n := len(store.calls)
		assert.Equal(t, 14, n)
		assert.Equal(t, maxBackoff, store.calls[n-2].Sub(store.calls[n-3]))
		assert.Equal(t, time.Now(), store.calls[n-1], "the last write")
	})
}

func TestRowKeepsItsKeysWithinItsSize(t *testing.T) {
	random := rand.New(rand.NewPCG(leasetest.Seed(t), 0))
	text := func(longest int) string {
		pieces := []string{"a", "ü", `"`, "<", "\x1b", " ", "😀"}
		return strings.Repeat(pieces[random.IntN(len(pieces))], random.IntN(longest))
	}
	for range 500 {
		lock := fencetest.Ref(strings.Repeat("k", 1+random.IntN(leaseclient.MaxIdentifierBytes)), 0).Identity
		r := Row{Lock: lock, WriteLock: lock, Refusal: text(900), Suspects: text(900), Error: text(200), InHandMS: random.Int64(), Sidecar: Sidecar{Principal: "me", Host: text(60)}}
		r.Queue, r.Kind, r.MessageID = text(255), text(100), text(255)

		encoded, fits := encode(r)
		stored := "9999999999999 1800000000000 1800000000000 " + strings.Repeat(fmt.Sprint(leaseclient.MaxToken, ","), journalstore.MaxTokens) + " " + encoded
		got, ok := decode(encoded)

		require.True(t, fits && ok, "%+v", r)
		assert.LessOrEqual(t, len(stored), 1000)
		assert.Equal(t, []leaseclient.Identity{lock, lock}, []leaseclient.Identity{got.Lock, got.WriteLock})
		assert.Equal(t, r.InHandMS, got.InHandMS)
		assert.True(t, strings.HasPrefix(r.MessageID, strings.TrimSuffix(got.MessageID, Ellipsis)))
	}
}

// storedRow is a row as v0.15.0 stores it.
const storedRow = `["me","t","p","n","order-7","a","w","c","t","p","n","=","a","w","c",` +
	`"jobs","ship","id-1","rejected","lease_lost","","instance","host","7","20","30"]`

func TestStoredRowDecodes(t *testing.T) {
	lock := leaseclient.Identity{TenantID: "t", ProgramID: "p", TargetNamespace: "n", TargetID: "order-7", ActorName: "a", WorkflowName: "w", OperationClass: "c"}

	r, ok := decode(storedRow)

	require.True(t, ok)
	assert.Equal(t, Row{
		Cause: "rejected", Lock: lock, WriteLock: lock, Refusal: "lease_lost", WaitedMS: 20, InHandMS: 30,
		Label: jobs.Label{Queue: "jobs", Kind: "ship", MessageID: "id-1"}, Sidecar: Sidecar{"me", "instance", "host", 7},
	}, r)
}

func TestRowOfLaterVersionDecodes(t *testing.T) {
	row := Row{Label: jobs.Label{MessageID: "id-1", Title: "shop"}, RefusalCode: leaseclient.CodeLost, Digest: "d1", VHost: "/"}
	encoded, _ := encode(row)

	got, ok := decode(strings.TrimSuffix(encoded, "]") + `,"a later column"]`)

	require.True(t, ok)
	assert.Equal(t, row, got)
}

func FuzzDecode(f *testing.F) {
	f.Add(storedRow)
	f.Add(`["me"]`)
	f.Fuzz(func(t *testing.T, stored string) {
		r, ok := decode(stored)
		if text, fits := encode(r); ok && fits {
			again, ok := decode(text)
			assert.True(t, ok && again.Lock == r.Lock && again.Principal == r.Principal, text)
		}
	})
}
