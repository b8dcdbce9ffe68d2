package compare

import (
	"net"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

type faultKind string

// These faults strike both sides.
const (
	noFault     faultKind = "no fault"
	couchDown   faultKind = "CouchDB is down"
	couchSlow   faultKind = "CouchDB is slow"
	brokerDown  faultKind = "RabbitMQ is down"
	brokerSlow  faultKind = "RabbitMQ is slow"
	brokerAlarm faultKind = "RabbitMQ has an alarm"
	crash       faultKind = "a job crashes its worker"
	deploy      faultKind = "a worker stops gracefully"
	reconnect   faultKind = "the connections to RabbitMQ break"
	quit        faultKind = "the worker is told to quit, with a long grace"
	burst       faultKind = "jobs come in a burst"
)

// These faults strike only the side with sidecars.
const (
	storeRestart  faultKind = "Valkey restarts"
	storeHangs    faultKind = "Valkey hangs and then restarts"
	storeFailover faultKind = "Valkey fails over"
	storeSlow     faultKind = "Valkey is slow"
	storeFrozen   faultKind = "Valkey stands still"
	storeOutage   faultKind = "Valkey is down for longer than a write waits"
	registryDown  faultKind = "the registry is down"
	sidecarStalls faultKind = "the sidecar stalls"
	revocation    faultKind = "the leases are revoked"
)

// The durations of faults, by the default time limit of the sidecar that each one exceeds.
const (
	brief       = time.Second
	overBackoff = 3 * time.Second  // the pause before a rerun
	overBound   = 7 * time.Second  // FENCERIDER_ARRIVAL_BOUND
	overPause   = 12 * time.Second // FENCERIDER_WRITE_TIMEOUT, less the pause after a restart
	overWait    = 18 * time.Second // FENCERIDER_WRITE_TIMEOUT
	overTTL     = 33 * time.Second // FENCERIDER_TTL_DEFAULT
	overSilence = 45 * time.Second // that TTL and 6 s, after which a library gives up a silent sidecar
)

// maxOutage is the longest outage of Valkey that must cost no run: FENCERIDER_WRITE_TIMEOUT, less a second to connect.
// A busy machine can stretch a shorter outage beyond it.
const maxOutage = 14 * time.Second

// storeLatency delays each request to a slow Valkey, and each reply.
const storeLatency = 300 * time.Millisecond

// fault is a kind of fault with its possible durations, the shortest first.
type fault struct {
	kind  faultKind
	lasts []time.Duration
}

// faults must not have a multiple of five entries, or a fault would always meet the same handling of errors.
var faults = []fault{
	{storeRestart, []time.Duration{brief}},
	{couchDown, []time.Duration{overBackoff, overWait}},
	{couchSlow, []time.Duration{overBound, overWait, overTTL}},
	{brokerDown, []time.Duration{brief, overBound}},
	{brokerSlow, []time.Duration{overBound, overWait}},
	{brokerAlarm, []time.Duration{overBound, overWait, overTTL}},
	{crash, []time.Duration{0}},
	{storeFailover, []time.Duration{brief, overPause}},
	{storeSlow, []time.Duration{overBound, overWait}},
	{storeFrozen, []time.Duration{overBackoff, overBound}},
	{storeOutage, []time.Duration{overWait, overTTL}},
	{registryDown, []time.Duration{overBackoff, overWait}},
	{revocation, []time.Duration{0}},
	{storeHangs, []time.Duration{brief}},
}

// orderFaults are the faults of the scenarios with a single active consumer.
var orderFaults = []fault{
	{deploy, []time.Duration{overBackoff}},
	{storeFailover, []time.Duration{overPause}},
	{deploy, []time.Duration{overBound}},
	{storeRestart, []time.Duration{overPause}},
}

// outlastsWait reports whether the fault of a wave was an outage of Valkey for which a write does not wait.
func (w *wave) outlastsWait(took time.Duration) bool {
	short := slices.Contains([]faultKind{storeRestart, storeHangs, storeFailover, storeFrozen}, w.fault)
	return w.fault == storeOutage || short && took > maxOutage
}

// beginFault starts the fault of a wave, and returns the function that ends it. It returns nil if there is nothing to end.
func (s *side) beginFault(w *wave) (end func()) {
	switch w.fault {
	case couchDown:
		return down(s.couch)
	case couchSlow:
		return hold(s.couch, w)
	case brokerDown:
		return down(s.broker)
	case brokerSlow:
		return s.tap.stall(either(w, slowToRead, slowToWrite))
	case brokerAlarm:
		return s.tap.stall(alarm)
	case deploy:
		s.stop = workerStop{at: time.Now(), lastAck: s.journal.lastSuccess()}
		s.journal.of(w.struck[0]).stopWorker()
		return func() {}
	default:
	}
	if s.sidecars == nil {
		return nil
	}
	switch w.fault {
	case storeRestart, storeOutage:
		s.valkey.Kill()
		return s.valkey.Start
	case storeHangs:
		// The calls of the struck jobs lose their requests or their replies.
		release := hold(s.store, w)
		return func() {
			s.valkey.Kill()
			s.store.Cut()
			release()
			s.valkey.Start()
		}
	case storeFailover:
		return s.failOver()
	case storeSlow:
		s.store.Throttle(1<<20, storeLatency)
		return func() { s.store.Throttle(0, 0) }
	case storeFrozen:
		return hold(s.store, w)
	case registryDown:
		return down(s.registry)
	case revocation:
		for _, j := range w.struck {
			revoke(s.w, j.target)
		}
	default:
	}
	return nil
}

// down cuts a link.
func down(l *leasetest.Link) (end func()) {
	l.SetDown(true)
	return func() { l.SetDown(false) }
}

// hold stops one direction of a link.
func hold(l *leasetest.Link, w *wave) (end func()) { return either(w, l.HoldRequests, l.HoldReplies)() }

// either chooses a variant of a fault by its wave, so that both sides have the same one.
func either[T any](w *wave, one, other T) T { return []T{one, other}[w.struck[0].number%2] }

// revoke revokes the lease of a running job, as an operator would.
func revoke(w *harness.World, key string) {
	// The first call after a fault of Valkey can meet a broken connection.
	leasetest.Eventually(w.T, "the lease of "+key+" is revoked", func() bool {
		_, err := w.TryInvalidateLease(harness.Identity(w.T, key), leaseclient.StateRevoked)
		return err == nil
	})
}

var replicationOffset = regexp.MustCompile(`master_repl_offset:\d+`)

// failOver replaces Valkey with a replica that has all of its data.
func (s *side) failOver() (end func()) {
	host, port, err := net.SplitHostPort(s.valkey.Addr)
	require.NoError(s.t, err)
	replica := harness.NewStore(s.t, "--repl-diskless-sync-delay", "0")
	replica.Do("REPLICAOF", host, port)
	caughtUp := func() bool {
		ofPrimary, _ := s.valkey.DoString("INFO", "replication")
		ofReplica, _ := replica.DoString("INFO", "replication")
		return strings.Contains(ofReplica, "master_link_status:up") && replicationOffset.FindString(ofReplica) == replicationOffset.FindString(ofPrimary)
	}
	leasetest.Eventually(s.t, "the replica follows the primary", caughtUp)
	s.faultBegan = time.Now()
	s.store.SetDown(true)
	leasetest.Eventually(s.t, "the replica has the last writes", caughtUp)
	s.valkey.Kill()
	return func() {
		replica.Do("REPLICAOF", "NO", "ONE")
		s.valkey = replica
		s.store.Redirect(replica.Addr)
		s.store.SetDown(false)
	}
}

// outageObserved reports whether the struck jobs have met an outage as often as they do directly. An outage does not end before that.
func (s *side) outageObserved(w *wave) bool {
	return all(w.struck, func(j *job) bool {
		p := s.journal.of(j)
		switch {
		case w.fault == couchDown && s.afterError.repeats():
			return p.errors >= errorsBeforeBackoff
		case w.fault == couchDown:
			return p.errors > 0
		case w.fault == brokerDown:
			return p.running == 0
		default:
			return true
		}
	})
}
