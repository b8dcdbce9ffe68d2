package bench

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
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
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// benchMessages is the number of messages in one round of a peer. At most benchWindow of them are
// unconfirmed at a time.
const (
	benchMessages = 4000
	benchWindow   = 256
)

// haproxy starts a proxy that only passes bytes on. No proxy can be much faster.
func haproxy(b *testing.B, to string) peer {
	b.Helper()
	leasetest.RequireTool(b, "/usr/sbin/haproxy", "-v")
	addr := harness.FreeAddr(b)
	file := filepath.Join(b.TempDir(), "haproxy.cfg")
	conf := fmt.Sprintf("global\n  nbthread 2\ndefaults\n  mode tcp\n  timeout connect 5s\n  timeout client 60s\n  timeout server 60s\nlisten broker\n  bind %s\n  server one %s\n", addr, to)
	require.NoError(b, os.WriteFile(file, []byte(conf), 0o600))
	cmd := exec.Command("/usr/sbin/haproxy", "-db", "-f", file)
	var log bytes.Buffer
	cmd.Stderr = &log
	require.NoError(b, cmd.Start())
	b.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		if b.Failed() {
			b.Logf("haproxy: %s", log.String())
		}
	})
	leasetest.Eventually(b, "haproxy listens", func() bool {
		c, err := net.Dial("tcp", addr)
		if err != nil {
			return false
		}
		_ = c.Close()
		return true
	})
	return peer{name: "haproxy", base: addr, pids: []int{cmd.Process.Pid}}
}

// publisher is a client that is connected through one of the peers.
type publisher struct {
	name string
	ch   *amqp091.Channel
	// check runs before each publish, if it is set.
	check func() error
}

// rabbitBench is a world with the publishers that the benchmarks of RabbitMQ compare.
type rabbitBench struct {
	*harness.World
	b     *testing.B
	peers []*peer
	by    map[string]*publisher
	// store is the process id of the lease store.
	store int
}

// checkScript asks whether a lease is still held, as people do today before they publish.
const checkScript = `local ends = redis.call('HGET', KEYS[1], 'expires_at')
if redis.call('HGET', KEYS[1], 'lease_id') ~= ARGV[1] then return 0 end
local t = redis.call('TIME')
if tonumber(ends) < t[1] * 1000 then return 0 end
return 1`

// newRabbitBench connects a publisher through each of the named peers.
func newRabbitBench(b *testing.B, confirms bool, names ...string) *rabbitBench {
	b.Helper()
	w := harness.NewWorld(b)
	s := plainSidecar(b, w)
	r := &rabbitBench{World: w, b: b, by: make(map[string]*publisher)}
	info, err := w.Admin.Do(b.Context(), w.Admin.B().Info().Section("server").Build()).ToString()
	require.NoError(b, err)
	_, after, _ := strings.Cut(info, "process_id:")
	pid, _, _ := strings.Cut(after, "\r")
	r.store, err = strconv.Atoi(pid)
	require.NoError(b, err)
	for _, name := range names {
		p := &peer{name: name, base: w.AMQP.Host, before: func() { r.purge() }}
		k := &publisher{name: name}
		switch name {
		case "haproxy":
			proxy := haproxy(b, w.AMQP.Host)
			p.base, p.pids = proxy.base, proxy.pids
		case "check":
			k.check = leaseChecker(w, b)
		case lastRelease:
			earlier := releasedSidecar(w)
			p.base, p.pids = earlier.AMQP, []int{earlier.Cmd.Process.Pid}
		case "sidecar":
			p.base, p.pids = s.AMQP, []int{s.Cmd.Process.Pid}
		}
		u := *w.AMQP
		u.Host = p.base
		k.ch = channelOf(b, &u)
		if confirms {
			if err := k.ch.Confirm(false); err != nil {
				b.Fatal(err)
			}
		}
		r.peers, r.by[name] = append(r.peers, p), k
	}
	return r
}

// channelOf opens a connection and a channel that end with the benchmark.
func channelOf(b *testing.B, u *url.URL) *amqp091.Channel {
	b.Helper()
	conn, err := amqp091.Dial(u.String())
	require.NoError(b, err)
	b.Cleanup(func() { _ = conn.Close() })
	ch, err := conn.Channel()
	require.NoError(b, err)
	return ch
}

// leaseChecker returns a function that asks the lease store whether the lease is held.
func leaseChecker(w *harness.World, b *testing.B) func() error {
	key := activeKey(w)
	id, err := w.Admin.Do(b.Context(), w.Admin.B().Hget().Key(key).Field("lease_id").Build()).ToString()
	require.NoError(b, err)
	script := valkey.NewLuaScript(checkScript)
	return func() error {
		n, err := script.Exec(b.Context(), w.Admin, []string{key}, []string{id}).AsInt64()
		if err == nil && n != 1 {
			err = fmt.Errorf("the lease is not held")
		}
		return err
	}
}

// purge empties the queue.
func (r *rabbitBench) purge() {
	_, err := r.Channel.QueuePurge(r.Queue, false)
	require.NoError(r.b, err)
}

// kibibyte is a persistent message.
var kibibyte = amqp091.Publishing{DeliveryMode: amqp091.Persistent, Body: bytes.Repeat([]byte("x"), 1024)}

// publish sends one message.
func (r *rabbitBench) publish(k *publisher) (*amqp091.DeferredConfirmation, error) {
	if k.check != nil {
		if err := k.check(); err != nil {
			return nil, err
		}
	}
	return k.ch.PublishWithDeferredConfirmWithContext(context.Background(), "", r.Queue, false, false, kibibyte)
}

// run publishes n messages and waits until the queue has them.
func (r *rabbitBench) run(k *publisher, n int) {
	open := make(chan *amqp091.DeferredConfirmation, benchWindow)
	var group sync.WaitGroup
	group.Go(func() {
		for d := range open {
			if !d.Wait() {
				r.b.Errorf("%s: a message was not confirmed", k.name)
			}
		}
	})
	for range n {
		d, err := r.publish(k)
		if err != nil {
			r.b.Error(err)
			break
		}
		if d != nil {
			open <- d
		}
	}
	close(open)
	group.Wait()
	// Without confirms, messages may still be on their way to the queue. A refused message never comes.
	for !r.b.Failed() && r.b.Context().Err() == nil {
		q, err := k.ch.QueueDeclarePassive(r.Queue, true, false, false, false, nil)
		if err != nil {
			r.b.Fatalf("%s: count the messages of the queue: %v", k.name, err)
		}
		if q.Messages == n {
			break
		}
	}
	if r.b.Failed() {
		r.b.FailNow()
	}
}

// publishing compares the publishers, and reports the processor time that the lease store uses for
// the sidecar.
func (r *rabbitBench) publishing() {
	var used time.Duration
	turns := 0
	rounds(r.b, r.peers, benchMessages, "message", func(p *peer, _ int) {
		cpu := cpuTime(r.b, []int{r.store})
		r.run(r.by[p.name], benchMessages)
		if p.name == "sidecar" {
			used += cpuTime(r.b, []int{r.store}) - cpu
			turns++
		}
	})
	r.b.ReportMetric(float64(used.Microseconds())/float64(turns*benchMessages), "store_cpu_µs/message")
}

// BenchmarkPublishConfirmed publishes persistent messages of a kibibyte to a durable
// queue, with confirms and a window: directly, through HAProxy, with a check of the
// lease before each publish (which is no fence), through the last release, and through the sidecar.
func BenchmarkPublishConfirmed(b *testing.B) {
	newRabbitBench(b, true, "direct", "haproxy", "check", lastRelease, "sidecar").publishing()
}

// BenchmarkPublishUnconfirmed publishes the same messages without confirms.
func BenchmarkPublishUnconfirmed(b *testing.B) {
	newRabbitBench(b, false, "direct", "haproxy", "check", lastRelease, "sidecar").publishing()
}

// BenchmarkConsume takes messages out of a queue and acknowledges each.
func BenchmarkConsume(b *testing.B) {
	r := newRabbitBench(b, false, "direct", "haproxy", lastRelease, "sidecar")
	filler := &publisher{name: "filler", ch: channelOf(b, r.AMQP)}
	require.NoError(b, filler.ch.Confirm(false))
	for _, p := range r.peers {
		p.before = func() {
			r.purge()
			r.run(filler, benchMessages)
		}
		if err := r.by[p.name].ch.Qos(benchWindow, 0, false); err != nil {
			b.Fatal(err)
		}
	}
	rounds(b, r.peers, benchMessages, "message", func(p *peer, round int) {
		ch, tag := r.by[p.name].ch, fmt.Sprint(p.name, round)
		ds, err := ch.Consume(r.Queue, tag, false, false, false, false, nil)
		if err != nil {
			b.Fatal(err)
		}
		for range benchMessages {
			d := <-ds
			if err := d.Ack(false); err != nil {
				b.Fatal(err)
			}
		}
		if err := ch.Cancel(tag, false); err != nil {
			b.Fatal(err)
		}
	})
}

// BenchmarkPublishLatency publishes one message after the other and waits for each confirm. It
// reports two medians: the time that the sidecar adds, and the time of one script at the lease
// store that writes. Every fence needs at least the second one.
func BenchmarkPublishLatency(b *testing.B) {
	r := newRabbitBench(b, true, "direct", "sidecar")
	script := valkey.NewLuaScript(`return redis.call('SET', KEYS[1], ARGV[1], 'PX', 60000)`)
	took := make(map[string][]time.Duration)
	timed := func(name string, f func() error) {
		start := time.Now()
		if err := f(); err != nil {
			b.Fatal(err)
		}
		took[name] = append(took[name], time.Since(start))
	}
	const each = 300
	for b.Loop() {
		r.purge()
		for range each {
			for _, p := range r.peers {
				timed(p.name, func() error {
					d, err := r.publish(r.by[p.name])
					if err == nil && !d.Wait() {
						err = fmt.Errorf("a message was not confirmed")
					}
					return err
				})
			}
			timed("script", func() error {
				return script.Exec(b.Context(), r.Admin, []string{leaseclient.NewID("bench")}, []string{"x"}).Error()
			})
		}
	}
	median := func(name string) float64 {
		slices.Sort(took[name])
		return float64(took[name][len(took[name])/2].Microseconds()) / 1000
	}
	b.ReportMetric(median("direct"), "direct_ms")
	b.ReportMetric(median("sidecar"), "sidecar_ms")
	b.ReportMetric(median("sidecar")-median("direct"), "added_ms")
	b.ReportMetric(median("script"), "script_ms")
}
