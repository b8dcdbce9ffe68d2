package sim

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/url"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/valkey-io/valkey-go"

	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/couch/registry"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
)

const (
	borrowSteps = 60
	// adopterTTL is the store's default TTL, which bounds how long a silent adopter keeps a lease.
	adopterTTL = 30 * time.Second
	// shortTTL is a TTL of StarIntel below the store's default.
	shortTTL = 20 * time.Second
	// tick is the most time that passes between two renewals of a living holder.
	tick = 12 * time.Second
)

// starLease is a lease that StarIntel has granted.
type starLease struct {
	*leasetest.StarIntelLease
	// here is the store's record, once a process has got it.
	here *grant
	// adopter is the actor that has adopted the lease. It has last been heard at renewed.
	adopter *valkeystore.Store
	renewed time.Time
	// restarted is set if the store has restarted since the grant.
	restarted bool
	// doubtful is set if the store may refuse the lease although StarIntel has it, because the store has lost data.
	doubtful bool
}

// borrowWorld has one lock, StarIntel's lease service, a server that borrows, and two actors that adopt.
type borrowWorld struct {
	*tokenWorld
	lock   leaseclient.Identity
	server *valkeystore.Store
	actors []*valkeystore.Store
	leases []*starLease
	// writers has the lease that has written with each token.
	writers map[uint64]string
	// losesData lets the store restart in earlier states. Without it, more writes are due.
	losesData bool
	// tokensInDoubt is set from a loss of data until the store has taken a new lease of StarIntel.
	tokensInDoubt bool
	// seen counts the situations that the run has reached.
	seen map[string]int
}

func newBorrowWorld(t *testing.T, seed uint64, seen map[string]int) *borrowWorld {
	w := &borrowWorld{tokenWorld: emptyTokenWorld(t, seed), writers: map[uint64]string{}, seen: seen}
	couch := client.Couch{URL: &url.URL{Scheme: "http", Host: registryHost}, Transport: w}
	for range 3 {
		w.stores = append(w.stores, w.open(valkeystore.Options{
			Registry: must(registry.Open(registry.Options{Couch: couch, Database: "db", Namespace: "fencerider"})),
			OnAlert:  w.failOnOperatorAlert, StarIntelPrefix: leasetest.StarIntelPrefix,
		}))
	}
	w.lock, w.server, w.actors = w.locks[0], w.stores[0], w.stores[1:]
	must(w.server.Init(t.Context(), valkeystore.InitOptions{Shards: 1}))
	w.logf("seed %d", seed)
	w.saveState()
	return w
}

// saveState keeps the present state of the store, and returns its number.
func (w *borrowWorld) saveState() int {
	w.logf("state %d", len(w.states))
	w.states = append(w.states, w.valkey.Backup())
	return len(w.states) - 1
}

// atStarIntel runs one call of StarIntel's lease service, on a connection of its own.
func (w *borrowWorld) atStarIntel(call func(leasetest.StarIntel) error) {
	c := must(valkey.NewClient(valkey.ClientOption{
		InitAddress: []string{"valkey.invalid:1"}, DisableCache: true, ForceSingleClient: true, PipelineMultiplex: -1,
		DialCtxFn: func(context.Context, string, *net.Dialer, *tls.Config) (net.Conn, error) { return w.valkey.Dial() },
	}))
	defer c.Close()
	star := leasetest.StarIntel{Client: c, Prefix: leasetest.StarIntelPrefix, Metadata: `{"by":"server"}`}
	if err := call(star); !errors.Is(err, leasetest.ErrHeld) {
		require.NoError(w.t, err)
	}
}

// record returns StarIntel's record of the lock; nil if there is none, or if it has expired.
func (w *borrowWorld) record() (r *leasetest.StarIntelLease) {
	w.atStarIntel(func(s leasetest.StarIntel) (err error) {
		r, err = s.Lease(w.t.Context(), w.lock)
		return err
	})
	if r == nil || r.ExpiresAt <= time.Now().UnixMilli() {
		return nil
	}
	return r
}

// current reports whether StarIntel's record is of a lease, and lasts for some more time.
func (w *borrowWorld) current(l *starLease, more time.Duration) bool {
	r := w.record()
	return r != nil && r.LeaseID == l.LeaseID && r.ExpiresAt > time.Now().Add(more).UnixMilli()
}

// abandoned reports whether a lease has an adopter that has not renewed it in time.
func (l *starLease) abandoned(margin time.Duration) bool {
	return l.adopter != nil && time.Since(l.renewed)+margin >= min(adopterTTL, time.Duration(l.TTLMillis)*time.Millisecond)
}

// starIntelGrants has StarIntel grant the lock if it is free, and returns StarIntel's latest lease.
func (w *borrowWorld) starIntelGrants(ttl time.Duration) *starLease {
	w.atStarIntel(func(s leasetest.StarIntel) error {
		granted, err := s.Acquire(w.t.Context(), w.lock, "prn_star", ttl)
		if err == nil {
			w.logf("StarIntel grants token %d for %v", granted.Token, ttl)
			w.leases = append(w.leases, &starLease{StarIntelLease: granted, doubtful: w.tokensInDoubt})
		}
		return err
	})
	return w.leases[len(w.leases)-1]
}

func (w *borrowWorld) starIntelEnds(r *leasetest.StarIntelLease) {
	w.logf("StarIntel ends token %d", r.Token)
	w.atStarIntel(func(s leasetest.StarIntel) error {
		_, err := s.End(w.t.Context(), r)
		return err
	})
}

// advanceTime lets time pass. StarIntel renews its lease before each tick, and so does an adopter that lives.
func (w *borrowWorld) advanceTime(l *starLease, ticks int, adopterLives bool) {
	for range ticks {
		if w.current(l, 0) {
			w.atStarIntel(func(s leasetest.StarIntel) error {
				_, err := s.Renew(w.t.Context(), l.StarIntelLease, time.Duration(l.TTLMillis)*time.Millisecond)
				return err
			})
		}
		if l.adopter != nil && adopterLives && w.renew(l.adopter, l.here) {
			l.renewed = time.Now()
		}
		w.logf("%v pass", tick)
		<-time.After(tick) // virtual time
	}
	w.reconnect()
}

// ask borrows or adopts a lease.
func (w *borrowWorld) ask(s *valkeystore.Store, l *starLease) (*leaseclient.Adopted, error) {
	a, err := retryUntilAnswered(w.tokenWorld, s.Adopt, leaseclient.AdoptRequest{
		Identity: w.lock, LeaseID: l.LeaseID, Token: uint64(l.Token), Borrow: s == w.server, Deadline: newCall().Deadline,
	})
	w.logf("token %d is asked for, by the server: %v: %v", l.Token, s == w.server, err)
	if err == nil && l.here == nil {
		l.here = &grant{Lease: a.Lease}
	}
	if err == nil && !l.restarted {
		w.tokensInDoubt = false
	}
	return a, err
}

// write commits under a lease, and checks that no other lease has written with its token.
func (w *borrowWorld) write(s *valkeystore.Store, g *grant) bool {
	if !w.commit(s, g) {
		return false
	}
	other, used := w.writers[g.Token]
	w.check(!used || other == g.LeaseID, "two leases write with token %d", g.Token)
	w.writers[g.Token] = g.LeaseID
	return true
}

// serverWrites borrows a lease and commits under it. The lease may end in between.
func (w *borrowWorld) serverWrites(l *starLease, endsBetween bool) (passed bool) {
	before := w.record()
	due := w.current(l, 2*commitTime) && !l.doubtful && !l.abandoned(2*commitTime) && !endsBetween
	if _, err := w.ask(w.server, l); err == nil {
		if endsBetween {
			w.starIntelEnds(l.StarIntelLease)
			w.seen["an end between the lookup and the commit"]++
		}
		valid := w.current(l, 0)
		passed = w.write(w.server, l.here)
		w.check(valid || !passed, "the server writes with token %d, which is not StarIntel's current lease", l.Token)
	}
	w.check(passed || !due, "the server cannot write with token %d, which is StarIntel's current lease", l.Token)
	if due {
		after := w.record()
		w.check(after != nil && after.ExpiresAt == before.ExpiresAt, "the server's write has changed StarIntel's record")
		w.count("a write beside an adopter", l.adopter != nil)
		w.count("a write after a restart", l.restarted)
		w.count("a write beyond the first TTL", l.adopter == nil && time.Now().UnixMilli() > l.AcquiredAt+adopterTTL.Milliseconds())
	}
	return passed
}

func (w *borrowWorld) count(situation string, reached bool) {
	if reached {
		w.seen[situation]++
	}
}

// startActor adopts a lease as a job does, and replaces a lease that cannot be adopted.
func (w *borrowWorld) startActor(actor *valkeystore.Store, l *starLease) {
	current, borrowed := w.current(l, 0), l.here != nil
	mayWait := l.doubtful || l.adopter != nil && !l.abandoned(0)
	_, err := w.ask(actor, l)
	if err == nil {
		w.check(l.adopter == nil || l.adopter == actor, "token %d has two adopters", l.Token)
		w.check(l.doubtful || !l.abandoned(0), "token %d outlives its silent adopter", l.Token)
		w.count("an adoption after a write", l.adopter == nil && borrowed)
		if l.adopter = actor; w.renew(actor, l.here) {
			l.renewed = time.Now()
		}
		w.write(actor, l.here)
		return
	}
	w.check(!current || l.adopter != nil || l.restarted || l.doubtful, "the first actor cannot adopt token %d", l.Token)
	a, err := retryUntilAnswered(w.tokenWorld, actor.Acquire, leaseclient.AcquireRequest{
		Call: newCall(), Identity: w.lock, Brief: true, ExecutionID: "e", JobID: "j", TraceID: "t",
		Owner:    leaseclient.Owner{PrincipalID: "worker", ClientID: "client", CredentialID: "credential", InstanceID: "instance"},
		Replaces: leaseclient.StarIntelLease{LeaseID: l.LeaseID, Token: uint64(l.Token)},
	})
	w.logf("the actor asks for a lease of its own: %v", err)
	w.check(err == nil || !current || mayWait, "the actor waits for token %d, which no living actor has", l.Token)
	if err == nil {
		own := &grant{Lease: a.Lease, holder: actor, job: true}
		w.count("a replacement after a write", current && borrowed)
		w.write(actor, own)
		w.release(own, true)
	}
}

// finishActor releases an adopted lease as a job does.
func (w *borrowWorld) finishActor(l *starLease) {
	if l.adopter != nil {
		// The release is that of a copy: a store that loses the release revives StarIntel's record, too.
		w.release(&grant{Lease: l.here.Lease, holder: l.adopter, job: true}, true)
	}
}

// restartStore restarts the store in a state. Any state but the latest loses data, as a failover can.
func (w *borrowWorld) restartStore(state int) {
	losesData := state < len(w.states)-1
	w.restartInto(state)
	w.tokensInDoubt = w.tokensInDoubt || losesData
	for _, l := range w.leases {
		l.restarted, l.doubtful = true, l.doubtful || losesData
	}
}

// step does one thing, mostly to the latest lease.
func (w *borrowWorld) step() {
	if w.record() == nil && (len(w.leases) == 0 || w.random.IntN(3) > 0) {
		w.starIntelGrants([]time.Duration{shortTTL, longTTL}[w.random.IntN(2)])
		return
	}
	l := w.leases[len(w.leases)-1]
	if w.random.IntN(6) == 0 {
		l = w.leases[max(0, len(w.leases)-2-w.random.IntN(2))]
	}
	switch n := w.random.IntN(24); {
	case n < 8:
		w.serverWrites(l, n == 0)
	case n < 13:
		w.startActor(w.actors[w.random.IntN(2)], l)
	case n < 17:
		w.advanceTime(l, 1+w.random.IntN(3), n < 15)
	case n < 18:
		w.starIntelEnds(l.StarIntelLease)
	case n < 19:
		w.finishActor(l)
	case n < 20 && l.here != nil:
		w.revoke(l.here)
	case n < 22 || !w.losesData:
		w.restartStore(len(w.states) - 1)
	default:
		w.restartStore(max(0, len(w.states)-2-w.random.IntN(4)))
	}
}

// writesAgain demands that the server can write under the second new lease at the latest.
func (w *borrowWorld) writesAgain() {
	<-time.After(longTTL) // virtual time
	w.reconnect()
	for range 2 {
		l := w.starIntelGrants(longTTL)
		if w.serverWrites(l, false) {
			return
		}
		w.starIntelEnds(l.StarIntelLease)
	}
	w.check(false, "the server cannot write under new leases")
}

func TestWritesUnderBorrowedLeases(t *testing.T) {
	seen := map[string]int{}
	for seed := *firstSeed; seed < *firstSeed+*seeds && !t.Failed(); seed++ {
		synctest.Test(t, func(t *testing.T) {
			w := newBorrowWorld(t, seed, seen)
			w.losesData = seed%2 == 0
			for i := 0; i < borrowSteps && !t.Failed(); i++ {
				w.step()
				w.saveState()
			}
			w.writesAgain()
		})
	}
	t.Log(seen)
	require.NotEmpty(t, seen, "the server has never written")
}

// inBorrowWorld runs one history that few seeds reach.
func inBorrowWorld(t *testing.T, history func(*testing.T, *borrowWorld)) {
	synctest.Test(t, func(t *testing.T) { history(t, newBorrowWorld(t, 0, map[string]int{})) })
}

func TestBorrowedLeaseWhenStoreLosesItsAdopter(t *testing.T) {
	inBorrowWorld(t, func(t *testing.T, w *borrowWorld) {
		l := w.starIntelGrants(longTTL)
		w.serverWrites(l, false)
		borrowed := w.saveState()
		w.startActor(w.actors[0], l)
		w.saveState()

		w.restartStore(borrowed)
		w.startActor(w.actors[1], l)

		require.False(t, w.write(w.actors[0], l.here), "the forgotten adopter writes")
		require.False(t, w.serverWrites(l, false), "the server writes under a replaced lease")
	})
}

func TestBorrowedLeaseLastsFromRestartUntilActorAdoptsIt(t *testing.T) {
	inBorrowWorld(t, func(t *testing.T, w *borrowWorld) {
		l := w.starIntelGrants(longTTL)
		w.restartStore(w.saveState())
		require.True(t, w.serverWrites(l, false), "the write after the restart")

		w.startActor(w.actors[0], l)

		require.False(t, w.serverWrites(l, false), "the write under the replaced lease")
	})
}

func TestBorrowedLeaseEndsWithStarIntelsAfterRenewals(t *testing.T) {
	inBorrowWorld(t, func(t *testing.T, w *borrowWorld) {
		l := w.starIntelGrants(shortTTL)
		w.serverWrites(l, false)
		w.advanceTime(l, 3, false)

		require.True(t, w.serverWrites(l, false), "the write after the renewals")
		require.False(t, w.serverWrites(l, true), "the write after the end")
	})
}

func TestBorrowedLeaseEndsWithItsSilentAdopter(t *testing.T) {
	inBorrowWorld(t, func(t *testing.T, w *borrowWorld) {
		l := w.starIntelGrants(longTTL)
		w.serverWrites(l, false)
		w.startActor(w.actors[0], l)
		for range 2 {
			w.advanceTime(l, 1, false)
			require.True(t, w.serverWrites(l, false), "a write within the adopter's TTL")
		}

		w.advanceTime(l, 1, false)

		require.False(t, w.serverWrites(l, false), "a write after the adopter's TTL")
		w.startActor(w.actors[1], l)
	})
}

func TestTokenThatStarIntelRepeatsIsNotBorrowed(t *testing.T) {
	inBorrowWorld(t, func(t *testing.T, w *borrowWorld) {
		lost := w.starIntelGrants(longTTL)
		w.serverWrites(lost, false)
		w.saveState()
		w.restartStore(0)

		repeated := w.starIntelGrants(longTTL)
		require.Equal(t, lost.Token, repeated.Token)
		require.False(t, w.serverWrites(repeated, false), "the write with the repeated token")

		w.starIntelEnds(repeated.StarIntelLease)
		require.True(t, w.serverWrites(w.starIntelGrants(longTTL), false), "the write under the next lease")
	})
}

func TestBorrowedLeaseThatComesBackAfterItsSuccessorWritesNothing(t *testing.T) {
	inBorrowWorld(t, func(t *testing.T, w *borrowWorld) {
		first := w.starIntelGrants(longTTL)
		granted := w.saveState()
		w.serverWrites(first, false)
		borrowed := w.saveState()
		w.starIntelEnds(first.StarIntelLease)
		w.serverWrites(w.starIntelGrants(longTTL), false)
		w.saveState()

		for _, state := range []int{borrowed, granted} {
			w.restartStore(state)
			require.True(t, w.current(first, 0), "StarIntel has the first lease again")
			require.False(t, w.serverWrites(first, false), "the write in state %d", state)
		}
	})
}
