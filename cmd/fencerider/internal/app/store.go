package app

import (
	"cmp"
	"context"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/cmd/fencerider/internal/usage"
	"github.com/starintel/fencerider/couch/registry"
	"github.com/starintel/fencerider/fence/recovery"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
	"github.com/starintel/fencerider/proxy"
	"github.com/starintel/fencerider/proxy/certs"
)

// Store combines the lease store (Valkey) with the registry, a CouchDB database that records which
// fencing tokens may have been used.
type Store struct {
	*valkeystore.Store
	// Registry is nil when FENCERIDER_REGISTRY is not couchdb.
	Registry *registry.Registry
	// registryWatch repairs the registry if it loses token reservations. It runs only in a sidecar,
	// not in other commands.
	registryWatch *recovery.RegistryWatch
}

func (p *Parts) newStore() (*Store, error) {
	t, err := p.storeTLS()
	if err != nil {
		return nil, err
	}
	if p.HasSkipVerify() {
		p.Log.Warn("the skip_verify option in FENCERIDER_VALKEY_URL has no effect, because certificates are always verified",
			zap.String("remedy", "remove the option; to trust a private CA, set FENCERIDER_VALKEY_CA_FILE"))
	}
	o := valkeystore.Options{
		URL: p.ValkeyURL.Get().String(), TLS: p.watchExpiry(certs.LeaseStore, p.ValkeyURL.Get(), t),
		Username: p.ValkeyUsername, Password: p.ValkeyPassword.Reveal(),
		SentinelUsername: p.SentinelUsername, SentinelPassword: p.SentinelPassword.Reveal(),
		Namespace: p.Namespace, StarIntelPrefix: p.StarIntelPrefix, Classes: p.OperationClasses,
		Policy: leaseclient.TimePolicy{
			MinTTL: p.TTLMin, DefaultTTL: p.TTLDefault, MaxTTL: p.TTLMax,
			DefaultMaxLifetime: p.MaxLifetimeDefault, MaxLifetimeCeiling: p.MaxLifetimeCeiling, RetryWindow: p.RetryWindow,
		},
		Bound: p.ArrivalBound, MaxEntries: p.LogMaxEntries, MaxBytes: p.LogMaxBytes,
		AllowVolatile: p.AllowVolatile, TrustHistory: p.Registry == "trust-store", MinReplicas: p.ValkeyReplicas,
		ReplicasOnly: p.ValkeyDurability == "replicas",
	}
	server, err := p.registryServer()
	if err != nil {
		return nil, err
	}
	s := &Store{registryWatch: recovery.NewRegistryWatch()}
	if server.URL != nil {
		s.Registry, err = registry.Open(registry.Options{
			Couch: server.WithMiddleware(p.metrics.Transport("registry")), Database: p.RegistryDatabase, Namespace: p.Namespace,
			OnShrunk: s.registryWatch.CompareSoon,
		})
		if err != nil {
			return nil, usage.Wrap(err)
		}
		o.Registry = s.Registry
	}
	p.watchStore(&o)
	if s.Registry == nil && o.OnHistoryChange != nil {
		o.OnHistoryChange = p.warnUnverifiedRestart
	}
	if s.Store, err = valkeystore.Open(o); err != nil {
		return nil, usage.Wrap(err)
	}
	p.onClose(func() { closeClient(s.Close) })
	return s, nil
}

// watchRegistry restores any fencing token reservations that the registry loses, until ctx is done.
func (s *Store) watchRegistry(ctx context.Context, log *zap.Logger) {
	s.registryWatch.Run(ctx, s.RestoreReservations, func(err error) {
		log.Error("the registry lost fencing token reservations and they cannot be restored; "+
			"if the lease store restarts now, the namespace will be closed until it is recovered",
			zap.Error(err))
	})
}

// registryReady is the readiness check for the registry.
func (s *Store) registryReady(ctx context.Context) error {
	return cmp.Or(s.Registry.Ready(ctx), s.registryWatch.Err())
}

// closeTimeout limits how long to wait for a client to close, in case its server is unreachable.
const closeTimeout = 250 * time.Millisecond

// closeClient calls a client's close function, and waits for at most closeTimeout.
func closeClient(closing func()) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		closing()
	}()
	select {
	case <-done:
	case <-time.After(closeTimeout):
	}
}

// countQuarantined returns the number of locks that have quarantined commits. It counts at most
// 1,000 locks per shard.
func (s *Store) countQuarantined(ctx context.Context) (int, error) {
	shards, err := s.Shards(ctx)
	n := 0
	for shard := 0; err == nil && shard < shards; shard++ {
		var keys []string
		keys, err = s.Aside(ctx, shard, "", leaseclient.MaxAside)
		n += len(keys)
	}
	return n, err
}

// warnUnverifiedRestart logs and counts a Valkey restart or failover when there is no registry
// against which to verify the fencing tokens.
func (p *Parts) warnUnverifiedRestart(shard int) {
	p.metrics.StoreRestarted()
	message := leaseclient.ErrUnproved.Error()
	if p.Registry == "trust-store" {
		message = "the lease store has restarted or failed over: " +
			"writes are paused for FENCERIDER_ARRIVAL_BOUND; " +
			"with storage format 3, new fencing tokens are based on Valkey's clock so that they keep increasing"
		if p.AllowVolatile || p.StarIntelPrefix != "" {
			message = "the lease store has restarted or failed over: " +
				"writes are paused for FENCERIDER_ARRIVAL_BOUND, and fencing tokens may be reused if Valkey lost data"
		}
	}
	p.Log.Warn(message, zap.Int("shard", shard))
}

// verifierEvents returns callbacks that report, in the log and the metrics, the progress of
// verifying fencing tokens against the registry.
func verifierEvents(log *zap.Logger, m *proxy.Metrics) recovery.VerifierEvents {
	return recovery.VerifierEvents{
		HistoryChanged: func(shard int) {
			m.StoreRestarted()
			m.SetVerifying(true)
			log.Warn("the lease store has restarted or failed over: "+
				"writes are paused for FENCERIDER_ARRIVAL_BOUND, and fencing tokens are being verified against the registry",
				zap.Int("shard", shard))
		},
		Progress: func(p leaseclient.Proof) {
			m.SetVerifiedCounters(p.Proved)
			log.Info("verifying fencing tokens against the registry", zap.Int("proved", p.Proved), zap.Duration("took", p.Took))
		},
		Done: func(p leaseclient.Proof) {
			m.SetVerifiedCounters(p.Proved)
			m.SetVerifying(false)
			log.Info("all fencing token counters have been verified against the registry",
				zap.Int("proved", p.Proved), zap.Duration("took", p.Took))
		},
		Failed: func(err error) {
			log.Error("could not finish verifying fencing tokens against the registry", zap.Error(err))
		},
	}
}
