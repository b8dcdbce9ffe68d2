package bench

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/e2e/starintel"
	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

const (
	// ingestConsumers is the number in StarIntel's production, and ingestPrefetch is that of the manual.
	ingestConsumers = 12
	ingestPrefetch  = 4
)

// ingestion is the model of StarIntel's server under the shipped policy, on a lease store of its own.
type ingestion struct {
	*harness.World
	names   starintel.Names
	store   *harness.DedicatedStore
	sidecar *harness.Sidecar
}

func newIngestion(b *testing.B, settings ...string) *ingestion {
	store := harness.NewStore(b)
	w := store.WorldWithBuild("plain")
	names := starintel.Names{Database: w.DB, Unique: w.Queue}
	b.Cleanup(func() { names.Remove(w.Channel, starintel.IngestQueue) })
	require.NoError(b, names.Declare(w.Channel, starintel.IngestQueue))
	require.NoError(b, w.Channel.QueueBind(w.Queue, "documents.new.#", names.Of(starintel.DocumentsExchange), false, nil))
	shipped, err := os.ReadFile("deploy/policies/starintel-server.yaml")
	require.NoError(b, err)
	w.Policy = filepath.Join(b.TempDir(), "policy.yaml")
	harness.MustWrite(b, w.Policy, names.Policy(string(shipped)))
	settings = append(settings,
		"FENCERIDER_LOG_LEVEL=info", "FENCERIDER_ARRIVAL_BOUND=5s", "FENCERIDER_TTL_DEFAULT=30s", "FENCERIDER_SWEEP_INTERVAL=5s")
	s := w.Prepare(w.Build, nil, []string{"run"}, settings...)
	s.Cmd.Stderr = nil // the log of 200,000 jobs is too long to keep
	s.Launch()
	s.WaitReady()
	return &ingestion{World: w, names: names, store: store, sidecar: s}
}

// server returns a replica that uses these addresses of CouchDB and RabbitMQ.
func (in *ingestion) server(couch, amqp string) *starintel.Server {
	client := &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 32}}
	in.T.Cleanup(client.CloseIdleConnections)
	return &starintel.Server{
		Names: in.names, AMQP: harness.WithHost(in.AMQP, amqp), Prefetch: ingestPrefetch,
		DB:     starintel.Database{URL: harness.WithHost(in.Couch.JoinPath(in.DB), couch), HTTP: client},
		Before: func(starintel.Step, string) error { return nil },
	}
}

// queue publishes results of 1 KiB for n new documents, with an actor's stamp.
func (in *ingestion) queue(b *testing.B, n int) {
	purgeQueue(in.World, b)
	stamp := amqp091.Table{fence.HeaderLockKey: harness.Identity(b, "scanned").LockKey(), fence.HeaderToken: "1"}
	for _, id := range makeKeys(leaseclient.NewID("host"), n) {
		message := starintel.Message{ID: id, Type: "host", Event: id, Text: strings.Repeat("x", 900)}.Publishing()
		message.Headers = stamp
		require.NoError(b, in.Channel.Publish(in.names.Of(starintel.DocumentsExchange), "documents.ingest.host", false, false, message))
	}
	leasetest.EventuallyIn(b, time.Minute, "the results are in their queue", func() bool { return in.QueueDepth(in.names.Of(starintel.IngestQueue.Name)) == n })
}

// ingest lets a server handle the n messages in the queue. It fails if one of them needs a retry.
func ingest(b *testing.B, s *starintel.Server, n int, handle starintel.Handler) {
	ctx, finish := context.WithTimeout(b.Context(), 10*time.Minute)
	defer finish()
	var done atomic.Int64
	var group errgroup.Group
	for range ingestConsumers {
		group.Go(func() error {
			return s.Consume(ctx, starintel.IngestQueue, func(ctx context.Context, message starintel.Message) error {
				err := handle(ctx, message)
				if err != nil {
					b.Error(err)
				} else if done.Add(1) == int64(n) {
					finish()
				}
				return err
			})
		})
	}
	require.NoError(b, group.Wait())
	require.EqualValues(b, n, done.Load())
}

// BenchmarkIngestion compares the ingestion of StarIntel's server through a sidecar with the same server that takes a bare
// lock for each document. A message costs two reads, two writes, and an event on a connection of its own.
func BenchmarkIngestion(b *testing.B) {
	const messages = 1200
	in := newIngestion(b)
	direct, fenced := in.server(in.Couch.Host, in.AMQP.Host), in.server(in.sidecar.Couch, in.sidecar.AMQP)
	underLock := func(ctx context.Context, message starintel.Message) error {
		if err := bareLock(in.World, message.ID); err != nil {
			return err
		}
		return errors.Join(direct.Ingest(ctx, message), bareUnlock(in.World, message.ID))
	}
	bare := &peer{name: "bare-lock", work: func() { ingest(b, direct, messages, underLock) }}
	var storeTime float64
	mine := &peer{name: "sidecar", pids: []int{in.sidecar.Cmd.Process.Pid}, work: func() {
		before := storeMicros(b, in.store)
		ingest(b, fenced, messages, fenced.Ingest)
		storeTime += storeMicros(b, in.store) - before
	}}
	peers := []*peer{bare, mine}
	for _, p := range peers {
		p.before = func() { in.queue(b, messages) }
	}

	rounds(b, peers, messages, "message", func(p *peer, _ int) { p.work() })

	b.ReportMetric(storeTime/float64(b.N*messages), "store_cpu_µs/message")
}

// BenchmarkIngestionMemory shows what Valkey still has five minutes after 20,000 and after 200,000 documents. Each document gets its
// lease. Only one in ten is also stored and announced, since all of them would take half an hour.
func BenchmarkIngestionMemory(b *testing.B) {
	const batch, storedShare = 5000, 10
	in := newIngestion(b, "FENCERIDER_STARINTEL_PREFIX="+leasetest.StarIntelPrefix)
	server := in.server(in.sidecar.Couch, in.sidecar.AMQP)
	var seen atomic.Int64
	handle := func(ctx context.Context, message starintel.Message) error {
		if seen.Add(1)%storedShare != 0 {
			return nil
		}
		return server.Ingest(ctx, message)
	}
	for _, documents := range []int64{20_000, 200_000} {
		b.Run(fmt.Sprint("documents=", documents), func(b *testing.B) {
			for seen.Load() < documents {
				in.queue(b, batch)
				ingest(b, server, batch, handle)
			}
			theirs, err := in.Admin.Do(b.Context(), in.Admin.B().Keys().Pattern(leasetest.StarIntelPrefix+":*").Build()).AsStrSlice()
			require.NoError(b, err)
			b.ReportMetric(float64(len(theirs)), "keys_of_starintel")
			b.ReportMetric(float64(in.LongLivedBytes())/(1<<20), "lasting_MiB")
			b.ReportMetric(infoValue(b, in.store, "used_memory")/(1<<20), "used_MiB")
			b.ReportMetric(0, "ns/op")
		})
	}
}
