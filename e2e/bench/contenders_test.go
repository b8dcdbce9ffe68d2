package bench

import (
	"errors"
	"fmt"
	"net/url"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/valkey-io/valkey-go"

	"github.com/starintel/fencerider/e2e/harness"
)

// contender is one way to run one job per key at a time.
type contender struct {
	name string
	// broker is RabbitMQ itself. The workers connect to the entries in turn.
	broker  *url.URL
	entries []string
	// pids are the sidecars.
	pids []int
	// open returns the locks of one thread.
	open func(b *testing.B) lockSession
	// hashed gives each thread a queue of its own, behind a consistent-hash exchange.
	hashed bool
}

// noLocks is the session of a worker that takes no locks itself.
type noLocks struct{}

func (noLocks) lock(string) error   { return nil }
func (noLocks) unlock(string) error { return nil }

func openNoLocks(*testing.B) lockSession { return noLocks{} }

// errTaken makes a worker requeue its job with a delay.
var errTaken = errors.New("the lock is taken")

// lockPoll is the pause between two attempts at a plain lock. It is the default of redis-py.
const lockPoll = 100 * time.Millisecond

// plainLocks are the locks of [bareLock].
type plainLocks struct {
	world    *harness.World
	blocking bool
}

func (l plainLocks) lock(key string) error {
	for ; ; time.Sleep(lockPoll) {
		switch err := bareLock(l.world, key); {
		case !valkey.IsValkeyNil(err):
			return err
		case !l.blocking:
			return errTaken
		}
	}
}

func (l plainLocks) unlock(key string) error { return bareUnlock(l.world, key) }

// waitingAdvisoryLocks wait in PostgreSQL's own queue.
type waitingAdvisoryLocks struct{ *postgresSession }

func (l waitingAdvisoryLocks) lock(key string) error {
	_, err := l.exchange("Q", fmt.Sprintf("select pg_advisory_lock(hashtextextended('%s', 0))\x00", key))
	return err
}

// arena is the broker that contenders share, and their distance to every server.
type arena struct {
	b      *testing.B
	broker *url.URL
	delay  time.Duration
	// rule is added to the sidecars' rule for jobs.
	rule string
}

// direct returns a contender whose workers have no sidecar.
func (a arena) direct(name string, open func(*testing.B) lockSession) contender {
	return contender{name: name, broker: a.broker, entries: []string{withLatency(a.b, a.broker, a.delay).String()}, open: open}
}

// ownWorld starts a Valkey with the shipped settings for one contender.
func (a arena) ownWorld() (*harness.World, *harness.DedicatedStore) {
	store := shippedStore(a.b)
	store.Start()
	admin := withLatency(a.b, store.URL(), a.delay)
	user := *admin
	user.User = url.UserPassword("fencerider", "any")
	return harness.NewWorldOn(a.b, &user, admin), store
}

func (a arena) blockingLock() contender {
	w, _ := a.ownWorld()
	return a.direct("lock", func(*testing.B) lockSession { return plainLocks{world: w, blocking: true} })
}

func (a arena) lockWithRequeue() contender {
	w, _ := a.ownWorld()
	return a.direct("requeue", func(*testing.B) lockSession { return plainLocks{world: w} })
}

func (a arena) advisoryLock() contender {
	server, err := url.Parse(harness.Postgres(a.b))
	require.NoError(a.b, err)
	server = withLatency(a.b, server, a.delay)
	return a.direct("postgres", func(b *testing.B) lockSession { return waitingAdvisoryLocks{dialPostgres(b, server)} })
}

func (a arena) hashExchange() contender {
	c := a.direct("hash", openNoLocks)
	c.hashed = true
	return c
}

const crewPolicy = `version: 2
defaults: {tenant_id: tenant, program_id: program, target_namespace: ns, actor_name: actor}
rabbit:
  acks: [{queue: "crew*", identity: {target_id: "{header.key}"}, acquire: on_delivery%s}]
`

// sidecars starts n sidecars of a build, in a namespace with the default number of shards.
func (a arena) sidecars(name, build string, n int, settings ...string) (contender, *harness.DedicatedStore) {
	w, store := a.ownWorld()
	w.Build, w.Policy = build, filepath.Join(a.b.TempDir(), "policy.yaml")
	harness.MustWrite(a.b, w.Policy, fmt.Sprintf(crewPolicy, a.rule))
	w.Settings = []string{
		"FENCERIDER_NAMESPACE=" + w.Namespace + "-fleet",
		"FENCERIDER_AMQP_URL=" + withLatency(a.b, a.broker, a.delay).String(),
		"FENCERIDER_COUCHDB_URL=" + withLatency(a.b, w.Couch, a.delay).String(),
	}
	harness.MustRun(a.b, w.Command(nil, "init"))
	c := contender{name: name, broker: a.broker, open: openNoLocks}
	for range n {
		s := jobSidecar(w, build, settings...)
		c.entries, c.pids = append(c.entries, harness.WithHost(a.broker, s.AMQP)), append(c.pids, s.Cmd.Process.Pid)
	}
	return c, store
}
