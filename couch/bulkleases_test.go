package couch

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

// testPool grants the lease of every target, except those that somebody else holds.
type testPool struct {
	// busy are the targets of other holders, and onWait is called when a request waits for one. It reports whether
	// the holder has released the lease.
	busy   []string
	onWait func(ctx context.Context, target string) bool

	mu    sync.Mutex
	inUse []string
}

// Acquire implements [fence.LeasePool].
func (p *testPool) Acquire(ctx context.Context, r fence.PoolRequest) (fence.Handle, error) {
	target := r.Identity.TargetID
	if slices.Contains(p.busy, target) && (r.NoWait || !p.onWait(ctx, target)) {
		return nil, &leaseclient.Error{Code: leaseclient.CodeConflict, Err: fence.ErrBusy}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.inUse = append(p.inUse, target)
	return testHandle{p, target}, nil
}

// used returns the targets whose leases are in use, sorted.
func (p *testPool) used() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Sorted(slices.Values(p.inUse))
}

// testHandle is a use of a lease of a [testPool].
type testHandle struct {
	pool *testPool
	key  string
}

func (h testHandle) Ref() leaseclient.Ref { return fencetest.Ref(h.key, 5) }
func (testHandle) Lost() <-chan struct{}  { return nil }

func (h testHandle) Release(fence.Linger) {
	h.pool.mu.Lock()
	defer h.pool.mu.Unlock()
	i := slices.Index(h.pool.inUse, h.key)
	h.pool.inUse = slices.Delete(h.pool.inUse, i, i+1)
}

// setPolicy gives the handler a policy with this section couch.
func (s *setup) setPolicy(section string) {
	s.t.Helper()
	const head = "version: 2\ndefaults: {tenant_id: t, program_id: p, target_namespace: n, actor_name: a}\ncouch: "
	var err error
	s.policy, err = policy.Parse([]byte(head+section), policy.ParseOptions{})
	require.NoError(s.t, err)
}

// bulkOfKeys returns a _bulk_docs that creates the documents t000, t001 and so on, the last one first.
func bulkOfKeys(n int) string {
	var docs []string
	for i := range n {
		docs = append(docs, fmt.Sprintf(`{"_id":"t%03d"}`, n-1-i))
	}
	return `{"docs":[` + strings.Join(docs, ",") + `]}`
}

func TestBulkHoldsOnlyEarlierLeasesWhileWaitingForAKey(t *testing.T) {
	t.Parallel()
	pool := &testPool{busy: []string{"t004", "t030"}}
	pool.onWait = func(_ context.Context, target string) bool {
		if used := pool.used(); used[len(used)-1] > target {
			t.Errorf("the request waits for %s while it uses %v", target, used)
		}
		return true
	}
	s := newSetup(t, func(o *Options) { o.Pool = pool })
	s.setPolicy(`{rules: [` + ownTargets + `]}`)
	if r := s.must(s.via("POST", "/_bulk_docs", bulkOfKeys(100)), 201); strings.Count(r.body, `"ok":true`) != 100 {
		t.Errorf("not every document is stored: %s", r.body)
	}
	s.requireCommitsEnded()
}

func TestBulkStoresFreeKeysAfterItsWaitsTimeOut(t *testing.T) {
	t.Parallel()
	pool := &testPool{busy: []string{"t001", "t005"}, onWait: func(ctx context.Context, _ string) bool { <-ctx.Done(); return false }}
	s := newSetup(t, func(o *Options) { o.Pool, o.Timeout = pool, 5*time.Second })
	s.setPolicy(`{rules: [` + ownTargets + `]}`)
	r := s.must(s.via("POST", "/_bulk_docs", bulkOfKeys(10)), 201)
	if strings.Count(r.body, `"ok":true`) != 8 || strings.Count(r.body, `"reason":"lease_conflict`) != 2 {
		t.Errorf("want eight stored documents and two busy targets: %s", r.body)
	}
	s.requireCommitsEnded()
}

func TestBulkSendsItsAcceptedRowsWhileAnotherLockIsBlocked(t *testing.T) {
	t.Parallel()
	s := newSetup(t, func(o *Options) { o.Pool, o.Timeout = &testPool{}, time.Minute })
	s.setPolicy(`{rules: [` + ownTargets + `]}`)
	s.gate.Delay = func(_ context.Context, ref leaseclient.Ref) {
		if ref.Identity.TargetID == "t001" {
			s.stored("/_changes?feed=longpoll&timeout=30000") // returns when another row is stored
		}
	}
	r := s.must(s.via("POST", "/_bulk_docs", bulkOfKeys(3)), 201)
	if late := s.gate.Abandoned(); strings.Count(r.body, `"ok":true`) != 3 || len(late) > 0 {
		t.Errorf("%d rows were left to settlement, and the answer is %s", len(late), r.body)
	}
	s.requireCommitsEnded()
}

func TestBulkWithAnIllegalIDAmongManyStoredOnes(t *testing.T) {
	t.Parallel()
	s := layout{partitioned: true}.setup(t)
	many := strings.ReplaceAll(bulkOfKeys(200), `"t`, `"p:`)
	s.must(s.via("POST", "/_bulk_docs", strings.ReplaceAll(many, `"}`, `","text":"`+strings.Repeat("x", 1000)+`"}`)), 201)
	body := strings.Replace(many, "]", `,{"_id":"illegal"}]`, 1)
	direct, through := s.do("POST", s.direct+"/"+s.db+"/_bulk_docs", body, nil), s.via("POST", "/_bulk_docs", body)
	if direct.code != 400 || through.code != 400 || through.body != direct.body {
		t.Errorf("directly %d %s, through the sidecar %d %.300s", direct.code, direct.body, through.code, through.body)
	}
	s.requireCommitsEnded()
}
