package bench

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"
	"github.com/valkey-io/valkey-go"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
)

// growth does the same amount of work at each size, in turns. It reports the cost of a unit at each
// size, and its ratio to the cost at the first size.
func growth(b *testing.B, sizes []int, units int, unit string, work func(size, round int)) {
	b.Helper()
	took := make(map[int]time.Duration)
	round := 0
	for b.Loop() {
		for k := range sizes {
			size := sizes[(k+round)%len(sizes)]
			start := time.Now()
			work(size, round)
			took[size] += time.Since(start)
		}
		round++
	}
	b.ReportMetric(0, "ns/op")
	for _, size := range sizes {
		b.ReportMetric(float64(took[size].Microseconds())/float64(units*round), fmt.Sprintf("µs/%s_at_%d", unit, size))
		if size != sizes[0] {
			b.ReportMetric(took[size].Seconds()/took[sizes[0]].Seconds(), fmt.Sprintf("of_%d_at_%d", sizes[0], size))
		}
	}
}

// startDefaultSidecar starts a sidecar as it is shipped.
func startDefaultSidecar(b *testing.B, w *harness.World, more ...string) *harness.Sidecar {
	b.Helper()
	plainSidecar(b, w).Stop()
	s := w.Start("plain", append(more, "FENCERIDER_LOG_LEVEL=warn", "FENCERIDER_ARRIVAL_BOUND=5s")...)
	s.WaitReady()
	return s
}

// BenchmarkGrowthLeases measures the cost of held leases with a TTL of 30 s that are only renewed.
func BenchmarkGrowthLeases(b *testing.B) {
	oneRound(b)
	w := harness.NewWorld(b)
	s := startDefaultSidecar(b, w, "FENCERIDER_LEASES_MAX=20000")
	ask := controlClient(s)
	empty, have := residentMemory(b, s.Cmd.Process.Pid), 0
	b.ReportMetric(0, "ns/op")
	for _, size := range []int{1, 100, 1000, 10_000} {
		runConcurrently(b, size-have, func(i int) error {
			if code, answer := ask("/v1/leases/acquire", fmt.Sprintf(`{"target_id":"t-%d","ttl_ms":30000}`, have+i)); code != http.StatusOK {
				return fmt.Errorf("%d %v", code, answer)
			}
			return nil
		})
		have = size
		before := cpuTime(b, []int{s.Cmd.Process.Pid})
		<-time.After(idleTime)
		used := cpuTime(b, []int{s.Cmd.Process.Pid}) - before
		b.ReportMetric(100*used.Seconds()/idleTime.Seconds(), fmt.Sprintf("%%-of-a-core_at_%d", size))
		b.ReportMetric(float64(used.Microseconds())/idleTime.Seconds()/float64(size), fmt.Sprintf("µs-a-second/lease_at_%d", size))
		b.ReportMetric((residentMemory(b, s.Cmd.Process.Pid)-empty)*1024/float64(size), fmt.Sprintf("KiB/lease_at_%d", size))
	}
	s.Stop()
}

// publishers opens n connections, each with a channel in confirm mode.
func publishers(b *testing.B, u *url.URL, n int) []*amqp091.Channel {
	b.Helper()
	out := make([]*amqp091.Channel, n)
	for i := range out {
		out[i] = channelOf(b, u)
		if err := out[i].Confirm(false); err != nil {
			b.Fatal(err)
		}
	}
	return out
}

// amqpURLOf returns the broker's URL with the sidecar's address.
func amqpURLOf(s *harness.Sidecar) *url.URL {
	u := *s.World.AMQP
	u.Host = s.AMQP
	return &u
}

// publishMany publishes n messages, divided among the channels, and waits for the confirms. All channels
// together have one window, so the number of unconfirmed messages is the same at every size.
func publishMany(b *testing.B, chs []*amqp091.Channel, n int, message func(i int) (exchange, key string, p amqp091.Publishing)) {
	b.Helper()
	window := make(chan struct{}, benchWindow)
	var group sync.WaitGroup
	for k, ch := range chs {
		group.Go(func() {
			var waiting sync.WaitGroup
			defer waiting.Wait()
			for i := k; i < n; i += len(chs) {
				exchange, key, p := message(i)
				window <- struct{}{}
				d, err := ch.PublishWithDeferredConfirmWithContext(context.Background(), exchange, key, false, false, p)
				if err != nil {
					b.Error(err)
					return
				}
				waiting.Go(func() {
					if !d.Wait() {
						b.Error("a message was not confirmed")
					}
					<-window
				})
			}
		})
	}
	group.Wait()
	if b.Failed() {
		b.FailNow()
	}
}

// purgeQueue purges the queue of a world.
func purgeQueue(w *harness.World, b *testing.B) {
	b.Helper()
	_, err := w.Channel.QueuePurge(w.Queue, false)
	require.NoError(b, err)
}

// BenchmarkGrowthConnections publishes as many messages over one connection as over a
// thousand, through the sidecar.
func BenchmarkGrowthConnections(b *testing.B) {
	w := harness.NewWorld(b)
	plainSidecar(b, w).Stop()
	s := w.StartWithLease("plain", "target", "FENCERIDER_LOG_LEVEL=warn", "FENCERIDER_ARRIVAL_BOUND=5s", "FENCERIDER_AMQP_MAX_CONNECTIONS=2000")
	growthOfConnections(b, w, amqpURLOf(s))
}

// BenchmarkGrowthConnectionsDirect does the same without a sidecar. It shows what the connections cost RabbitMQ.
func BenchmarkGrowthConnectionsDirect(b *testing.B) {
	w := harness.NewWorld(b)
	growthOfConnections(b, w, w.AMQP)
}

func growthOfConnections(b *testing.B, w *harness.World, at *url.URL) {
	b.Helper()
	sizes, n := []int{1, 10, 100, 1000}, 4000
	chs := publishers(b, at, sizes[len(sizes)-1])
	growth(b, sizes, n, "message", func(size, _ int) {
		purgeQueue(w, b)
		publishMany(b, chs[:size], n, func(int) (string, string, amqp091.Publishing) { return "", w.Queue, kibibyte })
	})
}

// BenchmarkGrowthMessage publishes the same number of bytes in small messages and in
// large ones, directly and through the sidecar.
func BenchmarkGrowthMessage(b *testing.B) {
	w := harness.NewWorld(b)
	plainSidecar(b, w).Stop()
	s := w.StartWithLease("plain", "target", "FENCERIDER_LOG_LEVEL=warn", "FENCERIDER_ARRIVAL_BOUND=30s", "FENCERIDER_EFFECT_MAX_BYTES=16777216", "FENCERIDER_LOG_MAX_BYTES=1073741824")
	// The commit log takes 16 MiB for a message with its properties.
	const most = 15 << 20
	body := bytes.Repeat([]byte("x"), most)
	fenced, direct := publishers(b, amqpURLOf(s), 1), publishers(b, w.AMQP, 1)
	sizes := []int{1 << 10, 64 << 10, 1 << 20, most}
	message := func(size int) func(int) (string, string, amqp091.Publishing) {
		return func(int) (string, string, amqp091.Publishing) {
			return "", w.Queue, amqp091.Publishing{DeliveryMode: amqp091.Persistent, Body: body[:size]}
		}
	}
	var peers []*peer
	for _, size := range sizes {
		for name, chs := range map[string][]*amqp091.Channel{"direct": direct, "sidecar": fenced} {
			peers = append(peers, &peer{name: fmt.Sprintf("%s_%d", name, size), before: func() { purgeQueue(w, b) }, work: func() { publishMany(b, chs, most/size, message(size)) }})
		}
	}
	round := 0
	for b.Loop() {
		round++
		for k := range peers {
			p := peers[(k+round)%len(peers)]
			p.before()
			start := time.Now()
			p.work()
			p.took = append(p.took, time.Since(start))
		}
	}
	b.ReportMetric(0, "ns/op")
	took := make(map[string]time.Duration)
	for _, p := range peers {
		took[p.name] = median(p.took)
	}
	for _, size := range sizes {
		mine, its := took[fmt.Sprintf("sidecar_%d", size)], took[fmt.Sprintf("direct_%d", size)]
		b.ReportMetric(float64(mine.Microseconds())/float64(most>>20), fmt.Sprintf("µs/MiB_at_%d", size))
		b.ReportMetric(its.Seconds()/mine.Seconds(), fmt.Sprintf("of_direct_at_%d", size))
	}
}

// BenchmarkGrowthLocks publishes batches whose messages need one lock, and batches that need many.
func BenchmarkGrowthLocks(b *testing.B) {
	w := harness.NewWorld(b)
	exchange := w.Queue + "-topic"
	require.NoError(b, w.Channel.ExchangeDeclare(exchange, "topic", false, false, false, false, nil))
	b.Cleanup(func() { _ = w.Channel.ExchangeDelete(exchange, false, false) })
	require.NoError(b, w.Channel.QueueBind(w.Queue, "#", exchange, false, nil))
	w.Policy = filepath.Join(b.TempDir(), "policy.yaml")
	require.NoError(b, os.WriteFile(w.Policy, []byte("version: 1\ndefaults: {tenant_id: tenant, program_id: program, target_namespace: ns, actor_name: actor}\nrabbit:\n  rules: [{exchange: "+exchange+", identity: {target_id: '{routing_key}'}}]\n"), 0o600))
	s := startDefaultSidecar(b, w)
	ask := controlClient(s)
	for i := range 64 {
		mustAcquire(b, ask, fmt.Sprintf("t-%d", i))
	}
	chs, n := publishers(b, amqpURLOf(s), 1), 4000
	growth(b, []int{1, 8, 64}, n, "message", func(size, _ int) {
		purgeQueue(w, b)
		publishMany(b, chs, n, func(i int) (string, string, amqp091.Publishing) {
			return exchange, fmt.Sprintf("t-%d", i%size), kibibyte
		})
	})
}

// manyIdentities is the number of identities in the store at the end. They take a gigabyte.
const manyIdentities = 1_000_000

// BenchmarkGrowthIdentities acquires and releases a lease while the store knows more and more
// identities. To create them fast, it copies the keys that one released lease has left.
func BenchmarkGrowthIdentities(b *testing.B) {
	oneRound(b)
	w := harness.NewWorld(b)
	const n = 500
	once := func(name string) error {
		a, err := w.Store.Acquire(b.Context(), leaseRequest(b, name))
		if err != nil {
			return err
		}
		_, err = w.Store.Release(b.Context(), leaseclient.ReleaseRequest{
			Call: leaseclient.Call{RequestID: leaseclient.NewID("request"), Deadline: time.Now().Add(10 * time.Second)}, Identity: a.Lease.Identity,
			LeaseID: a.Lease.LeaseID, PrincipalID: "bench", InstanceID: "bench", Token: a.Lease.Token,
		})
		return err
	}
	require.NoError(b, once("pattern"))
	copies := newLeaseCopier(w, b, harness.Identity(b, "pattern"))
	known := 1
	b.ReportMetric(0, "ns/op")
	var first float64
	for _, size := range []int{1, 1000, 100_000, manyIdentities} {
		copies(size - known)
		known = size
		start := time.Now()
		runConcurrently(b, n, func(i int) error { return once(fmt.Sprintf("at-%d-%d", size, i)) })
		each := float64(time.Since(start).Microseconds()) / n
		if first == 0 {
			first = each
		}
		b.ReportMetric(each, fmt.Sprintf("µs/lease_at_%d", size))
		b.ReportMetric(each/first, fmt.Sprintf("of_1_at_%d", size))
		b.ReportMetric(storeMiB(w, b), fmt.Sprintf("store_MiB_at_%d", size))
	}
}

// storeMiB returns the memory that the lease store uses, in MiB.
func storeMiB(w *harness.World, b *testing.B) float64 {
	b.Helper()
	info, err := w.Admin.Do(b.Context(), w.Admin.B().Info().Section("memory").Build()).ToString()
	require.NoError(b, err)
	_, after, _ := strings.Cut(info, "used_memory:")
	text, _, _ := strings.Cut(after, "\r")
	n, err := strconv.ParseFloat(text, 64)
	require.NoError(b, err)
	return n / (1 << 20)
}

// newLeaseCopier returns a function that copies the permanent keys of an identity's lock to n other names.
// The copies are deleted at the end.
func newLeaseCopier(w *harness.World, b *testing.B, id leaseclient.Identity) func(n int) {
	b.Helper()
	hash := strings.TrimPrefix(id.LockKey(), leaseclient.LockKeyPrefix)
	keys, err := w.Admin.Do(b.Context(), w.Admin.B().Keys().Pattern("*"+w.Namespace+"*"+hash+"*").Build()).AsStrSlice()
	require.NoError(b, err)
	type kept struct{ key, dump string }
	var pattern []kept
	for _, key := range keys {
		ttl, err := w.Admin.Do(b.Context(), w.Admin.B().Pttl().Key(key).Build()).AsInt64()
		if err != nil {
			b.Fatal(err)
		}
		if ttl >= 0 {
			continue
		}
		dump, err := w.Admin.Do(b.Context(), w.Admin.B().Dump().Key(key).Build()).ToString()
		if err != nil {
			b.Fatal(err)
		}
		pattern = append(pattern, kept{key, dump})
	}
	if len(pattern) == 0 {
		b.Fatalf("nothing stays of %v", keys)
	}
	var made []string
	b.Cleanup(func() {
		for len(made) > 0 {
			n := min(len(made), 1000)
			w.Admin.Do(context.Background(), w.Admin.B().Unlink().Key(made[:n]...).Build())
			made = made[n:]
		}
	})
	return func(n int) {
		for n > 0 {
			var cmds []valkey.Completed
			for range min(n, 1000) {
				raw := make([]byte, 32)
				_, _ = rand.Read(raw)
				name := base64.RawURLEncoding.EncodeToString(raw)
				for _, p := range pattern {
					key := strings.Replace(p.key, hash, name, 1)
					made = append(made, key)
					cmds = append(cmds, w.Admin.B().Restore().Key(key).Ttl(0).SerializedValue(p.dump).Build())
				}
				n--
			}
			for _, r := range w.Admin.DoMulti(b.Context(), cmds...) {
				if err := r.Error(); err != nil {
					b.Fatal(err)
				}
			}
		}
	}
}
