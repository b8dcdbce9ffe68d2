package valkeystore

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// The tests TestRace01 to TestRace16 are the table of races and failures of the
// lease contract, row by row.

// rounds is how often a race of two is run.
const rounds = 60

// newSecondStore opens another client of the namespace, as another machine would have.
func (f *fixture) newSecondStore(t testing.TB, mod ...func(*Options)) *Store {
	t.Helper()
	o := Options{URL: serverURL(t, "FENCERIDER_TEST_VALKEY_URL"), Namespace: f.ns, Policy: f.opts.Policy, CallTimeout: f.opts.CallTimeout}
	for _, m := range mod {
		m(&o)
	}
	s, err := Open(o)
	require.NoError(t, err)
	t.Cleanup(s.Close)
	return s
}

// throughLink makes an option that sends everything over a link.
func throughLink(t testing.TB) (*leasetest.Link, func(*Options)) {
	t.Helper()
	raw := serverURL(t, "FENCERIDER_TEST_VALKEY_URL")
	link := leasetest.NewLink(t, addrOf(t, raw))
	return link, func(o *Options) { o.URL = strings.Replace(raw, addrOf(t, raw), link.Addr(), 1) }
}

// race runs functions at the same time. Who is first to run changes with the
// round. The first two rounds run the functions one after the other, so that each order occurs on any machine.
func race(round int, fs ...func()) {
	if round < 2 {
		for i := range fs {
			fs[(i+round)%len(fs)]()
		}
		return
	}
	var ready, done sync.WaitGroup
	start := make(chan struct{})
	ready.Add(len(fs))
	for i := range fs {
		f := fs[(i+round)%len(fs)]
		done.Go(func() {
			ready.Done()
			<-start
			f()
		})
	}
	ready.Wait()
	close(start)
	done.Wait()
}

// holder returns the lease id of the record that the server holds, and "" where
// there is none.
func (f *fixture) holder(t testing.TB, id leaseclient.Identity) string {
	t.Helper()
	return f.hash(t, f.key(t, "lease", id))["lease_id"]
}

// ended returns the terminal state that the evidence of a lease holds.
func (f *fixture) ended(t testing.TB, l leaseclient.Lease) leaseclient.State {
	t.Helper()
	got, err := f.Inspect(t.Context(), leaseclient.InspectRequest{LeaseID: l.LeaseID, Deadline: soon()})
	require.NoError(t, err, "evidence of %s", l.LeaseID)
	return got.Lease.State
}

// codes counts outcomes.
type codes map[leaseclient.Code]int

// requireExactly fails unless each of the codes was seen, and no other.
func (c codes) requireExactly(t *testing.T, want ...leaseclient.Code) {
	t.Helper()
	for _, w := range want {
		if c[w] == 0 {
			t.Errorf("%q never happened: %v", w, c)
		}
	}
	if len(c) != len(want) {
		t.Errorf("outcomes %v, want only %q", c, want)
	}
}

func TestRace01TwoConcurrentAcquiresHaveOneWinner(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	other := f.newSecondStore(t)
	id := testIdentity("a")
	won := map[string]int{}
	for i := range rounds {
		var got [2]*leaseclient.Acquired
		var errs [2]error
		race(i,
			func() { got[0], errs[0] = f.Acquire(t.Context(), acquireRequest(id, "one")) },
			func() { got[1], errs[1] = other.Acquire(t.Context(), acquireRequest(id, "two")) },
		)
		w := slices.IndexFunc(errs[:], func(err error) bool { return err == nil })
		if w < 0 {
			t.Fatalf("round %d: nobody won: %v", i, errs)
		}
		wantCode(t, errs[1-w], leaseclient.CodeConflict)
		l := got[w].Lease
		if want := uint64(i + 1); l.Token != want || f.counter(t, id) != want {
			t.Fatalf("round %d: token %d, counter %d", i, l.Token, f.counter(t, id))
		}
		if f.holder(t, id) != l.LeaseID {
			t.Fatalf("round %d: the server holds %q, the winner %q", i, f.holder(t, id), l.LeaseID)
		}
		won[l.PrincipalID]++
		f.release(t, l)
	}
	if len(won) != 2 {
		t.Errorf("there was no race: %v", won)
	}
}

func TestRace02AcquireWhoseReplyIsLostIsFoundByItsRequestID(t *testing.T) {
	t.Parallel()
	link, via := throughLink(t)
	f := newFixture(t)
	s := f.newSecondStore(t, via)
	id := testIdentity("a")
	lost := 0
	for i := range 20 {
		// The connection stands; only the answer of this call gets lost.
		warm, err := s.Acquire(t.Context(), acquireRequest(testIdentity(fmt.Sprint("warm", i)), "one"))
		require.NoError(t, err)
		f.release(t, warm.Lease)
		r := acquireRequest(id, "one")
		link.DropReplies(true)
		_, err = s.Acquire(t.Context(), r)
		link.DropReplies(false)
		wantCode(t, err, leaseclient.CodeOutcomeUnknown)
		if f.holder(t, id) != "" {
			lost++
		}
		a, err := s.Acquire(t.Context(), r)
		require.NoError(t, err)
		if want := uint64(i + 1); a.Lease.Token != want || f.counter(t, id) != want || f.holder(t, id) != a.Lease.LeaseID {
			t.Fatalf("round %d: token %d, counter %d, holder %q", i, a.Lease.Token, f.counter(t, id), f.holder(t, id))
		}
		f.release(t, a.Lease)
	}
	if lost != 20 {
		t.Errorf("only %d grants were made and lost on the way", lost)
	}
}

// shortPolicy allows leases that end while a test looks on.
func shortPolicy(o *Options) {
	p := leaseclient.DefaultTimePolicy()
	p.MinTTL, p.DefaultTTL = time.Millisecond, 10*time.Millisecond
	o.Policy = p
}

// expiryEdge keeps a call close to the end of its lease, however slow the machine is: the TTL grows when the
// call was late, and shrinks when it was in time.
type expiryEdge struct {
	extra time.Duration
	waits int
}

func (e *expiryEdge) ttl() time.Duration { return 5*time.Millisecond + e.extra }

// wait pauses between the grant and the call. Ten pauses in a row cover one millisecond.
func (e *expiryEdge) wait() {
	e.waits++
	<-time.After(5*time.Millisecond + time.Duration(e.waits%10)*time.Millisecond/10)
}

// adjust takes the result of the call.
func (e *expiryEdge) adjust(err error) {
	if err != nil {
		e.extra += time.Millisecond
	} else {
		e.extra = max(0, e.extra-time.Millisecond)
	}
}

func TestRace03RenewRacesExpiryAndTheStoreDecides(t *testing.T) {
	t.Parallel()
	f := newFixture(t, shortPolicy)
	id := testIdentity("a")
	seen := codes{}
	var near expiryEdge
	for i := 0; i < rounds || (len(seen) < 2 && i < 10*rounds); i++ {
		r := acquireRequest(id, "one")
		r.TTL = near.ttl()
		a, err := f.Acquire(t.Context(), r)
		require.NoError(t, err)
		near.wait()
		got, err := f.Renew(t.Context(), renewRequest(a.Lease))
		near.adjust(err)
		seen[leaseclient.CodeOf(err)]++
		switch leaseclient.CodeOf(err) {
		case "":
			if got.Now >= a.Lease.ExpiresAt {
				t.Fatalf("renewed at %v, over since %v", got.Now, a.Lease.ExpiresAt)
			}
			if got.Lease.Token != a.Lease.Token || f.hash(t, f.key(t, "lease", id))["expires_at"] == strconv.FormatInt(int64(a.Lease.ExpiresAt), 10) {
				t.Fatal("the record was not renewed")
			}
			f.expire(t, got.Lease)
		case leaseclient.CodeLost:
			if s := f.ended(t, a.Lease); s != leaseclient.StateExpired {
				t.Fatalf("refused as lost and in state %s", s)
			}
			// It stays over.
			if _, err := f.Renew(t.Context(), renewRequest(a.Lease)); leaseclient.CodeOf(err) != leaseclient.CodeLost {
				t.Fatalf("revived: %v", err)
			}
		default:
			t.Fatal(err)
		}
	}
	seen.requireExactly(t, "", leaseclient.CodeLost)
}

func TestRace04RenewRacesReleaseAndRevoke(t *testing.T) {
	t.Parallel()
	for _, end := range []struct {
		name  string
		state leaseclient.State
		run   func(s *Store, l leaseclient.Lease) error
	}{
		{"release", leaseclient.StateReleased, func(s *Store, l leaseclient.Lease) error {
			_, err := s.Release(t.Context(), releaseRequest(l))
			return err
		}},
		{"force-release", leaseclient.StateReleased, func(s *Store, l leaseclient.Lease) error {
			_, err := s.Invalidate(t.Context(), invalidateRequest(l, leaseclient.StateReleased))
			return err
		}},
		{"revoke", leaseclient.StateRevoked, func(s *Store, l leaseclient.Lease) error {
			_, err := s.Invalidate(t.Context(), invalidateRequest(l, leaseclient.StateRevoked))
			return err
		}},
	} {
		t.Run(end.name, func(t *testing.T) {
			f := newFixture(t)
			other := f.newSecondStore(t)
			id := testIdentity("a")
			seen := codes{}
			for i := range rounds {
				l := f.acquire(t, id, "one").Lease
				var renewed, ended error
				race(i,
					func() { _, renewed = f.Renew(t.Context(), renewRequest(l)) },
					func() { ended = end.run(other, l) },
				)
				require.NoError(t, ended, "round %d", i)
				seen[leaseclient.CodeOf(renewed)]++
				if h := f.holder(t, id); h != "" {
					t.Fatalf("round %d: %s is still active", i, h)
				}
				if s := f.ended(t, l); s != end.state {
					t.Fatalf("round %d: state %s", i, s)
				}
				if _, err := f.Renew(t.Context(), renewRequest(l)); leaseclient.CodeOf(err) != leaseclient.CodeLost {
					t.Fatalf("round %d: renewed after its end: %v", i, err)
				}
			}
			seen.requireExactly(t, "", leaseclient.CodeLost)
		})
	}
	t.Run("release and revoke", func(t *testing.T) {
		f := newFixture(t)
		other := f.newSecondStore(t)
		id := testIdentity("a")
		seen := codes{}
		for i := range rounds {
			l := f.acquire(t, id, "one").Lease
			var released, revoked error
			race(i,
				func() { _, released = f.Release(t.Context(), releaseRequest(l)) },
				func() { _, revoked = other.Invalidate(t.Context(), invalidateRequest(l, leaseclient.StateRevoked)) },
			)
			want, loser := leaseclient.StateReleased, revoked
			if released != nil {
				want, loser = leaseclient.StateRevoked, released
			}
			wantCode(t, loser, leaseclient.CodeLost)
			if s := f.ended(t, l); s != want {
				t.Fatalf("round %d: state %s, want %s", i, s, want)
			}
			seen[leaseclient.CodeOf(released)]++
		}
		seen.requireExactly(t, "", leaseclient.CodeLost)
	})
}

func TestRace05StaleReleaseLeavesTheSuccessorAlone(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	other := f.newSecondStore(t)
	id := testIdentity("a")
	for i := range rounds {
		old := f.acquire(t, id, "one").Lease
		f.expire(t, old)
		var next *leaseclient.Acquired
		var released, acquired error
		race(i,
			func() { _, released = f.Release(t.Context(), releaseRequest(old)) },
			func() { next, acquired = other.Acquire(t.Context(), acquireRequest(id, "two")) },
		)
		require.NoError(t, acquired, "round %d", i)
		wantCode(t, released, leaseclient.CodeLost)
		before := f.hash(t, f.key(t, "lease", id))
		if _, err := f.Release(t.Context(), releaseRequest(old)); leaseclient.CodeOf(err) != leaseclient.CodeLost {
			t.Fatalf("round %d: stale release: %v", i, err)
		}
		// Not even under the successor's lease id, without its token.
		forged := old
		forged.LeaseID = next.Lease.LeaseID
		if _, err := f.Release(t.Context(), releaseRequest(forged)); leaseclient.CodeOf(err) != leaseclient.CodeLost {
			t.Fatalf("round %d: forged release: %v", i, err)
		}
		if after := f.hash(t, f.key(t, "lease", id)); !reflect.DeepEqual(before, after) || after["lease_id"] != next.Lease.LeaseID {
			t.Fatalf("round %d: the successor's record changed:\n%v\n%v", i, before, after)
		}
		f.release(t, next.Lease)
	}
}

func TestRace06DelayedCleanUpLeavesTheSuccessorAlone(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	other := f.newSecondStore(t)
	id := testIdentity("a")
	for i := range rounds {
		old := f.acquire(t, id, "one").Lease
		f.expire(t, old)
		// Whoever looks at an expired lease cleans up behind it. These look while
		// the successor comes.
		var next *leaseclient.Acquired
		var acquired error
		race(i,
			func() {
				_, _ = f.Inspect(t.Context(), leaseclient.InspectRequest{LeaseID: old.LeaseID, Deadline: soon()})
			},
			func() { next, acquired = other.Acquire(t.Context(), acquireRequest(id, "two")) },
			func() { _, _ = f.Inspect(t.Context(), leaseclient.InspectRequest{Identity: id, Deadline: soon()}) },
		)
		require.NoError(t, acquired, "round %d", i)
		before := f.hash(t, f.key(t, "lease", id))
		// And these come late.
		_, _ = f.Renew(t.Context(), renewRequest(old))
		_, _ = f.Invalidate(t.Context(), invalidateRequest(old, leaseclient.StateRevoked))
		if s := f.ended(t, old); s != leaseclient.StateExpired {
			t.Fatalf("round %d: state %s", i, s)
		}
		if after := f.hash(t, f.key(t, "lease", id)); !reflect.DeepEqual(before, after) || after["lease_id"] != next.Lease.LeaseID {
			t.Fatalf("round %d: the successor's record changed:\n%v\n%v", i, before, after)
		}
		// The server's own reclamation counts from the successor's end.
		ms, err := f.raw(t, "PTTL", f.key(t, "lease", id)).AsInt64()
		if err != nil || ms < leaseRecordRetention.Milliseconds() {
			t.Fatalf("round %d: the record goes in %d ms, %v", i, ms, err)
		}
		page, err := f.List(t.Context(), leaseclient.ListRequest{By: leaseclient.ListByTarget, TenantID: id.TenantID, ProgramID: id.ProgramID, TargetNamespace: id.TargetNamespace, TargetID: id.TargetID, Deadline: soon()})
		if err != nil || len(page.Leases) != 1 || page.Leases[0].LeaseID != next.Lease.LeaseID {
			t.Fatalf("round %d: listed %+v, %v", i, page, err)
		}
		f.release(t, next.Lease)
	}
}

func TestRace07FormerHolderDoesNotCommitAfterExpiry(t *testing.T) {
	t.Parallel()
	f := newFixture(t, shortPolicy)
	id := testIdentity("a")
	seen := codes{}
	var near expiryEdge
	for i := 0; i < rounds || (len(seen) < 2 && i < 10*rounds); i++ {
		r := acquireRequest(id, "one")
		r.TTL = near.ttl()
		a, err := f.Acquire(t.Context(), r)
		require.NoError(t, err)
		near.wait()
		name := fmt.Sprint("x", i)
		b, err := f.Begin(t.Context(), beginRequest(a.Lease, commit(name)))
		near.adjust(err)
		seen[leaseclient.CodeOf(err)]++
		in := slices.Contains(f.logged(t, id), "commit_"+name)
		switch leaseclient.CodeOf(err) {
		case "":
			if b.Commits[0].AcceptedAt >= a.Lease.ExpiresAt || !in {
				t.Fatalf("accepted at %v, over since %v, logged %v", b.Commits[0].AcceptedAt, a.Lease.ExpiresAt, in)
			}
			f.end(t, a.Lease, "", leaseclient.OutcomeConfirmed, name)
		case leaseclient.CodeLost:
			if in {
				t.Fatal("refused and in the log")
			}
		default:
			t.Fatal(err)
		}
		if f.holder(t, id) != "" {
			f.expire(t, a.Lease)
		}
	}
	seen.requireExactly(t, "", leaseclient.CodeLost)
}

func TestRace08FormerHolderDoesNotCommitAfterANewAcquisition(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	other := f.newSecondStore(t)
	id := testIdentity("a")
	seen := codes{}
	for i := range rounds {
		old := f.acquire(t, id, "one").Lease
		mine, theirs := fmt.Sprint("old", i), fmt.Sprint("new", i)
		var next *leaseclient.Acquired
		var stale, taken error
		race(i,
			func() { _, stale = f.Begin(t.Context(), beginRequest(old, commit(mine))) },
			func() {
				if _, taken = other.Invalidate(t.Context(), invalidateRequest(old, leaseclient.StateReleased)); taken != nil {
					return
				}
				next, taken = other.Acquire(t.Context(), acquireRequest(id, "two"))
			},
		)
		require.NoError(t, taken, "round %d", i)
		seen[leaseclient.CodeOf(stale)]++
		if stale == nil {
			f.end(t, old, "", leaseclient.OutcomeConfirmed, mine)
		}
		f.begin(t, next.Lease, theirs)
		mark := f.hash(t, f.key(t, "fence", id))
		_, err := f.Begin(t.Context(), beginRequest(old, commit(mine+"late")))
		wantCode(t, err, leaseclient.CodeLost)
		if after := f.hash(t, f.key(t, "fence", id)); !reflect.DeepEqual(mark, after) {
			t.Fatalf("round %d: a stale commit moved the high-water mark:\n%v\n%v", i, mark, after)
		}
		if got := f.logged(t, id); !slices.Equal(got, []string{"commit_" + theirs}) {
			t.Fatalf("round %d: log %v", i, got)
		}
		f.end(t, next.Lease, "", leaseclient.OutcomeConfirmed, theirs)
		f.release(t, next.Lease)
	}
	seen.requireExactly(t, "", leaseclient.CodeLost)
}

func TestRace09RequestIDWithAnotherBodyChangesNothing(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	id := testIdentity("a")
	r := acquireRequest(id, "one")
	a, err := f.Acquire(t.Context(), r)
	require.NoError(t, err)
	renew := renewRequest(a.Lease)
	_, err = f.Renew(t.Context(), renew)
	require.NoError(t, err)
	before := f.dump(t)
	changes := map[string]func(r *leaseclient.AcquireRequest){
		"ttl":          func(r *leaseclient.AcquireRequest) { r.TTL = 7 * time.Second },
		"max lifetime": func(r *leaseclient.AcquireRequest) { r.MaxLifetime = 7 * time.Minute },
		"execution":    func(r *leaseclient.AcquireRequest) { r.ExecutionID = "execution_2" },
		"job":          func(r *leaseclient.AcquireRequest) { r.JobID = "job_2" },
		"trace":        func(r *leaseclient.AcquireRequest) { r.TraceID = "trace_2" },
		"metadata":     func(r *leaseclient.AcquireRequest) { r.Metadata = map[string]any{"note": "other"} },
		"instance":     func(r *leaseclient.AcquireRequest) { r.Owner.InstanceID = "instance_2" },
	}
	for name, change := range changes {
		c := r
		change(&c)
		if _, err := f.Acquire(t.Context(), c); leaseclient.CodeOf(err) != leaseclient.CodeIdempotencyConflict {
			t.Errorf("acquire with another %s: %v", name, err)
		}
	}
	// The credential by which the owner is known is no part of the request: keys are rotated.
	rotated := r
	rotated.Owner.ClientID, rotated.Owner.CredentialID = "client_2", "key_2"
	if again, err := f.Acquire(t.Context(), rotated); err != nil || !again.Replayed || again.Lease.LeaseID != a.Lease.LeaseID {
		t.Errorf("acquire with another credential: %+v %v", again, err)
	}
	other := renew
	other.Token++
	if _, err := f.Renew(t.Context(), other); leaseclient.CodeOf(err) != leaseclient.CodeIdempotencyConflict {
		t.Errorf("renew with another token: %v", err)
	}
	f.unchanged(t, before)

	rel := releaseRequest(a.Lease)
	_, err = f.Release(t.Context(), rel)
	require.NoError(t, err)
	second := f.acquire(t, id, "one").Lease
	inv := invalidateRequest(second, leaseclient.StateRevoked)
	_, err = f.Invalidate(t.Context(), inv)
	require.NoError(t, err)
	third := f.acquire(t, id, "one").Lease
	before = f.dump(t)
	rel.LeaseID, rel.Token = third.LeaseID, third.Token
	if _, err := f.Release(t.Context(), rel); leaseclient.CodeOf(err) != leaseclient.CodeIdempotencyConflict {
		t.Errorf("release of another lease: %v", err)
	}
	inv.LeaseID, inv.Token = third.LeaseID, third.Token
	if _, err := f.Invalidate(t.Context(), inv); leaseclient.CodeOf(err) != leaseclient.CodeIdempotencyConflict {
		t.Errorf("revoke of another lease: %v", err)
	}
	f.unchanged(t, before)
}

// dump returns everything that the namespace holds.
func (f *fixture) dump(t testing.TB) map[string]string {
	t.Helper()
	out := make(map[string]string)
	cursor := uint64(0)
	for {
		e, err := f.admin.Do(t.Context(), f.admin.B().Scan().Cursor(cursor).Match("*"+f.ns+":*").Count(1000).Build()).AsScanEntry()
		require.NoError(t, err)
		for _, k := range e.Elements {
			if kind, err := f.raw(t, "TYPE", k).ToString(); err == nil && kind == "hash" {
				// A large one is still being put in order inside the server, which a look goes on with.
				out[k] = fmt.Sprint(f.hash(t, k))
				continue
			}
			v, err := f.raw(t, "DUMP", k).ToString()
			require.NoError(t, err)
			out[k] = v
		}
		if cursor = e.Cursor; cursor == 0 {
			return out
		}
	}
}

// unchanged compares with an earlier dump.
func (f *fixture) unchanged(t testing.TB, before map[string]string) {
	t.Helper()
	after := f.dump(t)
	for k, v := range before {
		if after[k] != v {
			t.Errorf("%s changed", k)
		}
	}
	for k := range after {
		if _, ok := before[k]; !ok {
			t.Errorf("%s is new", k)
		}
	}
	if len(before) == 0 {
		t.Error("nothing was compared")
	}
}

func TestRace12StoreUnreachableBeforeTheRequestIsSent(t *testing.T) {
	t.Parallel()
	link, via := throughLink(t)
	f := newFixture(t)
	id := testIdentity("a")
	a := f.acquire(t, id, "one")
	before := f.dump(t)
	for name, u := range map[string]func(o *Options){
		"nothing listens":        func(o *Options) { o.URL = "valkey://127.0.0.1:1" },
		"cut before a greeting":  via,
		"another name of a host": func(o *Options) { o.URL = "valkey://nowhere.invalid:6379" },
	} {
		t.Run(name, func(t *testing.T) {
			link.SetDown(true)
			s := f.newSecondStore(t, u)
			_, err := s.Acquire(t.Context(), acquireRequest(testIdentity("b"), "two"))
			wantCode(t, err, leaseclient.CodeUnavailable)
			_, err = s.Renew(t.Context(), renewRequest(a.Lease))
			wantCode(t, err, leaseclient.CodeUnavailable)
			_, err = s.Begin(t.Context(), beginRequest(a.Lease, commit("x")))
			wantCode(t, err, leaseclient.CodeUnavailable)
			f.unchanged(t, before)
		})
	}
	// A client whose connections were good comes to the same result once it has
	// seen that they are gone.
	link.SetDown(false)
	s := f.newSecondStore(t, via)
	if _, err := s.Renew(t.Context(), renewRequest(a.Lease)); err != nil {
		t.Fatal(err)
	}
	link.SetDown(true)
	before = f.dump(t)
	var err error
	for range 10 {
		if _, err = s.Renew(t.Context(), renewRequest(a.Lease)); leaseclient.CodeOf(err) == leaseclient.CodeUnavailable {
			break
		}
		wantCode(t, err, leaseclient.CodeOutcomeUnknown)
	}
	wantCode(t, err, leaseclient.CodeUnavailable)
	f.unchanged(t, before)
	link.SetDown(false)
	ready(t, s)
	// A connection that nobody has used since may still be found dead.
	r := renewRequest(a.Lease)
	_, err = resolve(t.Context(), func() (leaseclient.Lease, error) { _, err := s.Renew(t.Context(), r); return a.Lease, err })
	assert.NoError(t, err, "after the link came back")
}

func TestRace13TimeoutAfterSubmissionIsUnknownUntilResolved(t *testing.T) {
	t.Parallel()
	f := ownServer(t)
	s := f.newSecondStore(t, func(o *Options) { o.CallTimeout = 1500 * time.Millisecond })
	id := testIdentity("a")
	warm, err := s.Acquire(t.Context(), acquireRequest(testIdentity("warm"), "one"))
	require.NoError(t, err)
	// The server takes the request and lets it lie.
	f.raw(t, "CLIENT", "PAUSE", "60000", "WRITE")
	acq, ren, rel := acquireRequest(id, "one"), renewRequest(warm.Lease), releaseRequest(warm.Lease)
	_, err = s.Acquire(t.Context(), acq)
	wantCode(t, err, leaseclient.CodeOutcomeUnknown)
	_, err = s.Renew(t.Context(), ren)
	wantCode(t, err, leaseclient.CodeOutcomeUnknown)
	_, err = s.Begin(t.Context(), beginRequest(warm.Lease, commit("x")))
	wantCode(t, err, leaseclient.CodeOutcomeUnknown)
	f.raw(t, "CLIENT", "UNPAUSE")
	// Done or not, the request id tells, and it is done once.
	a, err := s.Acquire(t.Context(), acq)
	if err != nil || a.Lease.Token != 1 || f.counter(t, id) != 1 || f.holder(t, id) != a.Lease.LeaseID {
		t.Fatalf("%+v %v, counter %d", a, err, f.counter(t, id))
	}
	b, err := s.Acquire(t.Context(), acq)
	require.NoError(t, err)
	require.True(t, b.Replayed, "b.Replayed is false: %+v", b)
	require.Equal(t, a.Lease.LeaseID, b.Lease.LeaseID, "%+v", b)
	require.Equal(t, uint64(1), f.counter(t, id), "%+v", b)
	r1, err := s.Renew(t.Context(), ren)
	require.NoError(t, err)
	r2, err := s.Renew(t.Context(), ren)
	require.NoError(t, err)
	require.True(t, r2.Replayed, "r2.Replayed is false: %+v", r2)
	require.Equal(t, r1.Lease.ExpiresAt, r2.Lease.ExpiresAt, "%+v", r2)
	f.raw(t, "CLIENT", "PAUSE", "60000", "WRITE")
	_, err = s.Release(t.Context(), rel)
	wantCode(t, err, leaseclient.CodeOutcomeUnknown)
	f.raw(t, "CLIENT", "UNPAUSE")
	_, err = s.Release(t.Context(), rel)
	require.NoError(t, err)
	if f.holder(t, warm.Lease.Identity) != "" || f.ended(t, warm.Lease) != leaseclient.StateReleased {
		t.Error("the release is not there")
	}
}

func TestRace14CorruptRecordIsNeverAcquiredOver(t *testing.T) {
	t.Parallel()
	var alerts []Alert
	f := newFixture(t, func(o *Options) { o.OnAlert = func(a Alert) { alerts = append(alerts, a) } })
	for _, field := range wireFields(t) {
		id := testIdentity(field)
		l := f.acquire(t, id, "one").Lease
		f.raw(t, "HDEL", f.key(t, "lease", id), field)
		record := f.hash(t, f.key(t, "lease", id))
		token := f.counter(t, id)
		alerts = nil
		_, err := f.Acquire(t.Context(), acquireRequest(id, "two"))
		if leaseclient.CodeOf(err) != leaseclient.CodeUnavailable || !errors.Is(err, ErrCorrupt) {
			t.Errorf("%s: acquire: %v", field, err)
		}
		_, err = f.Begin(t.Context(), beginRequest(l, commit("x")))
		if c := leaseclient.CodeOf(err); c != leaseclient.CodeUnavailable {
			t.Errorf("%s: begin: %v", field, err)
		}
		if len(alerts) == 0 || !reflect.DeepEqual(record, f.hash(t, f.key(t, "lease", id))) || f.counter(t, id) != token {
			t.Errorf("%s: alerts %v, record or counter changed", field, alerts)
		}
		if quarantined := f.hash(t, f.shardKey(t, "corrupt", id)); quarantined[digestText(id.LockKey())] == "" {
			t.Errorf("%s: not listed as damaged: %v", field, quarantined)
		}
	}
}

func TestRace15PartitionedHolderLosesItsLeaseAndIsRefused(t *testing.T) {
	t.Parallel()
	link, via := throughLink(t)
	f := newFixture(t, shortPolicy)
	s := f.newSecondStore(t, via)
	id := testIdentity("a")
	r := acquireRequest(id, "one")
	r.TTL = 600 * time.Millisecond
	a, err := s.Acquire(t.Context(), r)
	require.NoError(t, err)
	k := leaseclient.StartKeeper(t.Context(), leaseclient.KeeperOptions{Store: s, Acquired: a})
	link.SetDown(true)
	select {
	case <-k.Lost():
	case <-time.After(20 * time.Second):
		t.Fatal("the worker is not told")
	}
	k.Wait()
	if reason := k.Loss().Reason; reason != leaseclient.LossBackendUnavailable && reason != leaseclient.LossExpired {
		t.Errorf("reason %q", reason)
	}
	if _, err := s.Begin(t.Context(), beginRequest(k.Lease(), commit("x"))); err == nil {
		t.Fatal("accepted while cut off")
	}
	w := leaseclient.NewWaiter(f.Store, nil, 0, 0)
	wait := acquireRequest(id, "two")
	wait.Deadline = time.Now().Add(20 * time.Second)
	next, err := w.Acquire(t.Context(), wait, 15*time.Second)
	require.NoError(t, err)
	if next.Now < k.Lease().ExpiresAt || next.Lease.Token <= a.Lease.Token {
		t.Errorf("granted at %v, the lease before ends at %v", next.Now, k.Lease().ExpiresAt)
	}
	link.SetDown(false)
	ready(t, s)
	for _, stale := range []func() error{
		func() error { _, err := s.Begin(t.Context(), beginRequest(k.Lease(), commit("x"))); return err },
		func() error { _, err := s.Renew(t.Context(), renewRequest(k.Lease())); return err },
	} {
		_, err = resolve(t.Context(), func() (leaseclient.Lease, error) { return a.Lease, stale() })
		wantCode(t, err, leaseclient.CodeLost)
	}
	if got := f.logged(t, id); len(got) != 0 {
		t.Errorf("log %v", got)
	}
}

// ready waits until a store answers again.
func ready(t testing.TB, s *Store) {
	t.Helper()
	leasetest.Eventually(t, "the store comes back", func() error { return s.Ready(t.Context()) })
}

func TestRace16CounterAtItsLimitRefusesAndAlerts(t *testing.T) {
	t.Parallel()
	var alerts []Alert
	f := newFixture(t, func(o *Options) { o.OnAlert = func(a Alert) { alerts = append(alerts, a) } })
	id := testIdentity("a")
	f.release(t, f.acquire(t, id, "one").Lease)
	f.raw(t, "HSET", f.key(t, "fence", id), "token", strconv.FormatUint(leaseclient.MaxToken-1, 10))
	l := f.acquire(t, id, "one").Lease
	if l.Token != leaseclient.MaxToken {
		t.Fatalf("token %d, want the last one", l.Token)
	}
	f.release(t, l)
	for range 3 {
		_, err := f.Acquire(t.Context(), acquireRequest(id, "one"))
		if leaseclient.CodeOf(err) != leaseclient.CodeUnavailable || !errors.Is(err, ErrExhausted) {
			t.Fatalf("at the ceiling: %v", err)
		}
		if f.counter(t, id) != leaseclient.MaxToken || f.holder(t, id) != "" {
			t.Fatal("the counter moved, or something was granted")
		}
	}
	if len(alerts) != 3 || alerts[0].Kind != AlertExhausted {
		t.Errorf("alerts %+v", alerts)
	}
}
