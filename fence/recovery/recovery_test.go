package recovery_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/valkey-io/valkey-go"

	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/couch/registry"
	"github.com/starintel/fencerider/fence/recovery"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
)

// namespace is one that has been in use, with the ways to its registry and its documents.
type namespace struct {
	t             testing.TB
	name          string
	store         *valkeystore.Store
	registry      *registry.Registry
	admin         valkey.Client
	valkey, couch *leasetest.Link
}

// shards of the namespace, and the arrival bound, which every recovery waits for.
const (
	shards = 2
	bound  = 20 * time.Millisecond
)

// newNamespace makes one of the latest format.
func newNamespace(t testing.TB) *namespace {
	t.Helper()
	return newNamespaceOf(t, valkeystore.LatestFormat)
}

// newNamespaceOf makes one of a format.
func newNamespaceOf(t testing.TB, format int) *namespace {
	t.Helper()
	n := &namespace{t: t, name: "fencerider-" + strings.ReplaceAll(leaseclient.NewID("t"), "_", "-")}
	vu, cu := leasetest.ServiceURL(t, "FENCERIDER_TEST_VALKEY_URL"), leasetest.ServiceURL(t, "FENCERIDER_TEST_COUCHDB_URL")
	n.valkey, n.couch = leasetest.NewLink(t, vu.Host), leasetest.NewLink(t, cu.Host)
	vu.Host, cu.Host = n.valkey.Addr(), n.couch.Addr()
	var err error
	n.registry, err = registry.Open(registry.Options{Couch: client.New(cu, client.Options{}), Database: "fencerider-registry-tests", Namespace: n.name})
	require.NoError(t, err)
	t.Cleanup(func() { _ = n.registry.Close() })
	n.store, err = valkeystore.Open(valkeystore.Options{URL: vu.String(), Namespace: n.name, Bound: bound, Registry: n.registry})
	require.NoError(t, err)
	t.Cleanup(n.store.Close)
	_, err = n.store.Init(t.Context(), valkeystore.InitOptions{Shards: shards, Format: format})
	require.NoError(t, err)
	co, err := valkey.ParseURL(leasetest.Service(t, "FENCERIDER_TEST_VALKEY_ADMIN_URL"))
	require.NoError(t, err)
	co.DisableCache, co.ForceSingleClient, co.DisableRetry = true, true, true
	n.admin, err = valkey.NewClient(co)
	require.NoError(t, err)
	t.Cleanup(n.admin.Close)
	return n
}

// identity is the identity of a target.
func (n *namespace) identity(name string) leaseclient.Identity {
	n.t.Helper()
	id, err := leaseclient.Identity{TenantID: "t", ProgramID: "p", TargetNamespace: "n", TargetID: name, ActorName: "a"}.Normalize()
	require.NoError(n.t, err)
	return id
}

// request asks for a target's lease.
func (n *namespace) request(name string) leaseclient.AcquireRequest {
	n.t.Helper()
	return leaseclient.AcquireRequest{
		Call: leaseclient.Call{RequestID: leaseclient.NewID("request"), Deadline: time.Now().Add(10 * time.Second)}, Identity: n.identity(name),
		Owner: leaseclient.Owner{PrincipalID: "o", ClientID: "c", CredentialID: "k", InstanceID: "i"}, TTL: time.Minute, MaxLifetime: time.Hour,
		ExecutionID: "e", JobID: "j", TraceID: "t",
	}
}

// acquire takes a lease, and commits under it so that the registry hears of it.
func (n *namespace) acquire(name string) leaseclient.Lease {
	n.t.Helper()
	a, err := n.store.Acquire(n.t.Context(), n.request(name))
	require.NoError(n.t, err, "acquire %s", name)
	commit := leaseclient.Commit{ID: leaseclient.NewID("commit"), Kind: leaseclient.KindDocument, Target: "db/" + name, Effect: []byte("x")}
	req := leaseclient.BeginRequest{Ref: a.Lease.Ref(), Deadline: time.Now().Add(10 * time.Second), Commits: []leaseclient.Commit{commit}, Attempt: leaseclient.NewID("attempt")}
	_, err = n.store.Begin(n.t.Context(), req)
	require.NoError(n.t, err, "commit under the lease of %s", name)
	require.NoError(n.t, n.store.End(n.t.Context(), req.Ref.LockKey, "", []leaseclient.Ending{{ID: commit.ID, Outcome: leaseclient.OutcomeConfirmed}}))
	return a.Lease
}

// key is a record of a lock at the server.
func (n *namespace) key(part, name string) string {
	n.t.Helper()
	id := n.identity(name)
	for shard := range shards {
		key := fmt.Sprintf("{%s:s%d}:%s:%s", n.name, shard, part, strings.TrimPrefix(id.LockKey(), leaseclient.LockKeyPrefix))
		if there, err := n.admin.Do(n.t.Context(), n.admin.B().Exists().Key(key).Build()).AsInt64(); err == nil && there == 1 {
			return key
		}
	}
	n.t.Fatalf("%s has no %s at the lease store", name, part)
	return ""
}

// do changes what the server has, behind everybody's back.
func (n *namespace) do(args ...string) {
	n.t.Helper()
	require.NoError(n.t, n.admin.Do(n.t.Context(), n.admin.B().Arbitrary(args...).Build()).Error(), "%v", args)
}

// TestEveryStepOfARecoveryMayFail has one request after the other go wrong, on its way to the
// lease store or to the registry, or on the way back. However it ends, the next recovery
// makes everything right.
func TestEveryStepOfARecoveryMayFail(t *testing.T) {
	n := newNamespace(t)
	run := func(o recovery.Options) (*recovery.Report, error) {
		o.Store, o.Registry = n.store, n.registry
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()
		return recovery.Run(ctx, o)
	}
	failed := 0
	tokens := map[string]uint64{}
	for _, target := range []string{"forgotten", "behind", "edited"} {
		tokens[target] = n.acquire(target).Token
	}
	for name, link := range map[string]*leasetest.Link{"lease store": n.valkey, "registry": n.couch} {
		for _, lose := range []bool{false, true} {
			for step := 1; ; step++ {
				// Counters that the store has forgotten, and a record that somebody has edited.
				n.do("DEL", n.key("fence", "forgotten"))
				n.do("HSET", n.key("fence", "behind"), "token", "0")
				n.do("HSET", n.key("lease", "edited"), "fencing_token", "7")

				link.FailAt(step, lose)
				report, err := run(recovery.Options{})
				reached := link.Failed()
				link.FailAt(0, false)
				if err != nil {
					failed++
					if !reached {
						t.Fatalf("%s, step %d: %v", name, step, err)
					}
					report, err = run(recovery.Options{})
					require.NoError(t, err, "%s, step %d, once more", name, step)
				}
				for target, token := range tokens {
					if tokens[target] = n.acquire(target).Token; tokens[target] <= token {
						t.Errorf("%s, step %d: %s goes on with fencing token %d after %d; %+v", name, step, target, tokens[target], token, report)
					}
				}
				if !reached {
					break
				}
			}
		}
	}
	if failed < 10 {
		t.Errorf("only %d recoveries failed: the test does not reach their steps", failed)
	}
}

// TestStoreThatHasForgottenGrantsNothing has a counter go back while the server starts anew,
// and one request after the other fail while that is found out. Nobody gets a fencing token
// again, and the namespace is closed in the end.
func TestStoreThatHasForgottenGrantsNothing(t *testing.T) {
	n := newNamespace(t)
	for name, link := range map[string]*leasetest.Link{"lease store": n.valkey, "registry": n.couch} {
		for _, lose := range []bool{false, true} {
			for step := 1; ; step++ {
				token := n.acquire("x").Token
				n.do("DEL", n.key("fence", "x"), n.key("lease", "x"))
				for shard := range shards {
					n.do("HSET", fmt.Sprintf("{%s:s%d}:marker", n.name, shard), "history", strings.Repeat("0", 40), "server", "")
				}
				link.FailAt(step, lose)
				closed := func() bool {
					states, err := n.store.Survey(t.Context(), shards)
					if err != nil { // that was the request that failed
						states, err = n.store.Survey(t.Context(), shards)
					}
					return err == nil && slices.ContainsFunc(states, func(s leaseclient.ShardState) bool { return s.State == "closed" })
				}
				for try := 0; !closed(); try++ {
					a, err := n.store.Acquire(t.Context(), n.request("x"))
					if err == nil {
						t.Fatalf("%s, step %d: token %d was granted after %d", name, step, a.Lease.Token, token)
					}
					if _, err := n.store.Prove(t.Context(), nil); errors.Is(err, leaseclient.ErrForgotten) && !closed() || try == 10 {
						t.Fatalf("%s, step %d: it is not closed: %v", name, step, err)
					}
				}
				reached := link.Failed()
				link.FailAt(0, false)
				_, err := recovery.Run(t.Context(), recovery.Options{Store: n.store, Registry: n.registry})
				require.NoError(t, err)
				if !reached {
					break
				}
			}
		}
	}
}

// TestHistoryOutOfOrderIsRecovered: a server that finds the end of its append-only file in the
// middle of a script's work drops that, and does half of it at its next start all the same.
func TestHistoryOutOfOrderIsRecovered(t *testing.T) {
	n := newNamespace(t)
	n.acquire("x")
	_, err := recovery.Run(t.Context(), recovery.Options{Store: n.store, Registry: n.registry})
	require.NoError(t, err)
	n.acquire("x") // which ends the first one
	key := n.key("hist", "x")
	first, err := n.admin.Do(t.Context(), n.admin.B().Lindex().Key(key).Index(0).Build()).ToString()
	require.NoError(t, err)
	n.do("LPUSH", key, first)
	history := func() (*leaseclient.HistoryPage, error) {
		return n.store.History(t.Context(), leaseclient.HistoryRequest{Identity: n.identity("x"), Deadline: time.Now().Add(10 * time.Second)})
	}
	if _, err := history(); leaseclient.CodeOf(err) != leaseclient.CodeUnavailable {
		t.Errorf("an entry that is there twice: %v", err)
	}
	report, err := recovery.Run(t.Context(), recovery.Options{Store: n.store, Registry: n.registry})
	if assert.NoError(t, err) {
		assert.Equal(t, 1, report.Damaged, "%+v", report)
		assert.Equal(t, 1, report.Removed, "%+v", report)
	}
	n.acquire("x")
	if page, err := history(); assert.NoError(t, err) {
		assert.Len(t, page.Entries, 1, "%+v", page)
	}
}

func TestRecoveryWithoutAnyTokenSource(t *testing.T) {
	n := newNamespace(t)
	lease := n.acquire("x")
	for shard := range shards {
		n.do("DEL", fmt.Sprintf("{%s:s%d}:marker", n.name, shard))
	}
	run := func(o recovery.Options) (*recovery.Report, error) {
		o.Store = n.store
		return recovery.Run(t.Context(), o)
	}
	if _, err := run(recovery.Options{}); leaseclient.CodeOf(err) != leaseclient.CodeInvalid {
		t.Errorf("without a marker and a number of shards: %v", err)
	}
	if _, err := run(recovery.Options{Shards: shards}); !errors.Is(err, recovery.ErrUsedTokensUnknown) {
		t.Errorf("without a registry, documents and an epoch: %v", err)
	}
	refusal := errors.New("the disk is full")
	keeps := func(context.Context, recovery.Step) error { return refusal }
	if _, err := run(recovery.Options{Shards: shards, Epoch: 3, Audit: keeps}); !errors.Is(err, refusal) {
		t.Errorf("without an audit: %v", err)
	}
	stamps := func(_ context.Context, f func(recovery.Stamp) error) error {
		return errors.Join(f(recovery.Stamp{LockKey: "nonsense", Token: 1}), f(recovery.Stamp{LockKey: lease.Identity.LockKey(), Token: 5 << 40}), refusal)
	}
	if _, err := run(recovery.Options{Shards: shards, Documents: stamps}); !errors.Is(err, refusal) {
		t.Errorf("documents that cannot be read: %v", err)
	}
	refusal = nil
	dry, err := run(recovery.Options{Shards: shards, Documents: stamps, DryRun: true})
	if assert.NoError(t, err) {
		assert.Equal(t, uint64(5<<40), dry.HighestToken, "%+v", dry)
		assert.Empty(t, dry.Generation, "%+v", dry)
	}
	report, err := run(recovery.Options{Shards: shards, Documents: stamps})
	if assert.NoError(t, err) {
		assert.Equal(t, 1, report.Documents, "%+v", report)
		assert.Greater(t, report.Epoch, uint64(4), "%+v", report)
	}
	if next := n.acquire("x"); next.Token <= 5<<40 {
		t.Errorf("fencing token %d after one that documents carry", next.Token)
	}
}
