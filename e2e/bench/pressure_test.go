package bench

import (
	"errors"
	"fmt"
	"net/url"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

const (
	// pressureJobs is how many small jobs are measured. They take long enough to include the sidecar's periodic work.
	pressureJobs = 1_000
	// restartJobs is the backlog of a worker that restarts.
	restartJobs = 10_000
	// releasePatience is how long the last release may take for one figure, and pressurePatience how long this version may.
	releasePatience  = 30 * time.Second
	pressurePatience = 2 * time.Minute
)

// BenchmarkPressure measures the sidecar's CPU time for a job that is only delivered and acknowledged, beside more and more
// other work. A figure of the last release that takes too long is reported as unfinished.
func BenchmarkPressure(b *testing.B) {
	for _, series := range []struct {
		name    string
		sizes   []int
		measure func(*pressure, int) (time.Duration, error)
	}{
		{"backlog", []int{10, 1_000, 10_000}, (*pressure).backlog},
		{"keys", []int{1_000, 6_400}, (*pressure).handout},
		{"connections", []int{1, 256}, (*pressure).connections},
		{"kilobytes", []int{1_000}, (*pressure).bodies},
	} {
		for _, build := range []string{"plain", lastRelease} {
			var first time.Duration
			for i, size := range series.sizes {
				b.Run(fmt.Sprintf("%s=%d/%s", series.name, size, build), func(b *testing.B) {
					oneRound(b)
					b.ReportMetric(0, "ns/op")
					p := newPressure(b, build)
					cost, err := series.measure(p, size)
					if err != nil && build == lastRelease {
						b.ReportMetric(1, "unfinished")
						return
					}
					require.NoError(b, err)
					b.ReportMetric(float64(cost.Microseconds()), "sidecar_cpu_µs/job")
					if i == 0 {
						first = cost
					} else if first > 0 {
						b.ReportMetric(float64(cost)/float64(first), fmt.Sprint("of_", series.sizes[0]))
					}
				})
			}
		}
	}
	b.Run(fmt.Sprint("restart=", restartJobs), benchmarkRestart)
}

// benchmarkRestart measures how long a restarted worker waits for its first job, beside a backlog of one key.
func benchmarkRestart(b *testing.B) {
	oneRound(b)
	b.ReportMetric(0, "ns/op")
	direct, p := newPressure(b, "plain"), newPressure(b, "plain")
	directly, behind := direct.restart(direct.w.AMQP), p.restart(amqpURLOf(p.sidecar))
	b.ReportMetric(float64(directly.Milliseconds()), "direct_ms")
	b.ReportMetric(float64(behind.Milliseconds()), "sidecar_ms")
	b.ReportMetric(float64((behind - directly).Milliseconds()), "more_ms")
}

// pressure is a new sidecar, with a worker that has one channel.
type pressure struct {
	b        *testing.B
	w        *harness.World
	sidecar  *harness.Sidecar
	patience time.Duration
	channel  *amqp091.Channel
	jobs     <-chan amqp091.Delivery
}

func newPressure(b *testing.B, build string) *pressure {
	w := harness.NewWorld(b)
	w.Policy = filepath.Join(b.TempDir(), "policy.yaml")
	harness.MustWrite(b, w.Policy, fmt.Sprintf(`version: 2
defaults: {tenant_id: tenant, program_id: program, target_namespace: ns, actor_name: actor}
rabbit:
  acks: [{queue: %s, identity: {target_id: "{body.key}"}, acquire: on_delivery, retry_and_reply: with_job, yield_after: 10m}]
`, w.Queue))
	p := &pressure{b: b, w: w, sidecar: jobSidecar(w, build), patience: pressurePatience}
	if build == lastRelease {
		p.patience = releasePatience
	}
	p.channel = channelOf(b, amqpURLOf(p.sidecar))
	b.Cleanup(p.kill)
	return p
}

// kill ends the sidecar, and so every wait of the worker.
func (p *pressure) kill() { _ = p.sidecar.Cmd.Process.Kill() }

// send queues n jobs for so many keys. Each has a list of small records of about the given size.
func (p *pressure) send(n, keys, size int) {
	const record = `{"sku": "A-1234567", "amount": 12, "price": 19.99, "note": "a few words about this line of it all"}, `
	records := strings.Repeat(record, size/len(record))
	for i := range n {
		body := fmt.Appendf(nil, `{"key": "k%d", "n": %d, "lines": [%s{}]}`, i%keys, i, records)
		require.NoError(p.b, p.w.Channel.Publish("", p.w.Queue, false, false, amqp091.Publishing{Body: body}))
	}
	leasetest.EventuallyIn(p.b, time.Minute, "the jobs are in their queue", func() bool { return p.w.QueueDepth(p.w.Queue) == n })
}

func (p *pressure) consume(prefetch int) (err error) {
	limit := time.AfterFunc(p.patience, p.kill)
	p.b.Cleanup(func() { limit.Stop() })
	require.NoError(p.b, p.channel.Qos(prefetch, 0, false))
	p.jobs, err = p.channel.Consume(p.w.Queue, "", false, false, false, false, nil)
	return err
}

func (p *pressure) cpu() time.Duration { return cpuTime(p.b, []int{p.sidecar.Cmd.Process.Pid}) }

// take receives n jobs, and returns the CPU time for each since an earlier reading.
func (p *pressure) take(n int, since time.Duration, acknowledge bool) (time.Duration, error) {
	for range n {
		d, open := <-p.jobs
		if !open || acknowledge && d.Ack(false) != nil {
			return 0, errors.New("the sidecar has taken too long, or has lost its connection")
		}
	}
	return (p.cpu() - since) / time.Duration(n), nil
}

// work starts a consumer, and takes n jobs.
func (p *pressure) work(n, prefetch int, acknowledge bool) (time.Duration, error) {
	since := p.cpu()
	if err := p.consume(prefetch); err != nil {
		return 0, err
	}
	return p.take(n, since, acknowledge)
}

// backlog has jobs of one key. The worker has one, and the rest of its prefetch waits in the sidecar.
func (p *pressure) backlog(prefetch int) (time.Duration, error) {
	p.send(prefetch+pressureJobs, 1, 0)
	err := p.consume(prefetch)
	// Each reply comes behind the deliveries so far.
	for queue := (amqp091.Queue{Messages: prefetch + pressureJobs}); err == nil && queue.Messages > pressureJobs; {
		queue, err = p.channel.QueueDeclarePassive(p.w.Queue, true, false, false, false, nil)
	}
	if err != nil {
		return 0, err
	}
	return p.take(pressureJobs, p.cpu(), true)
}

// restart has a worker fetch the whole backlog, and close its connection. It returns how long the next worker waits for its
// first job, once the backlog is in its queue again.
func (p *pressure) restart(broker *url.URL) time.Duration {
	queued := func(n int) func() bool { return func() bool { return p.w.QueueDepth(p.w.Queue) == n } }
	start := func() *amqp091.Connection {
		conn, err := amqp091.Dial(broker.String())
		require.NoError(p.b, err)
		p.b.Cleanup(func() { _ = conn.Close() })
		p.channel, err = conn.Channel()
		require.NoError(p.b, err)
		_, err = p.work(1, restartJobs, false)
		require.NoError(p.b, err)
		return conn
	}
	p.send(restartJobs, 1, 0)
	first := start()
	leasetest.EventuallyIn(p.b, time.Minute, "the worker has fetched the backlog", queued(0))
	require.NoError(p.b, p.channel.Ack(1, false))
	require.NoError(p.b, first.Close())
	leasetest.EventuallyIn(p.b, time.Minute, "the backlog is in its queue", queued(restartJobs-1))

	began := time.Now()
	start()
	return time.Since(began)
}

// handout fills the worker's prefetch with jobs of distinct keys.
func (p *pressure) handout(keys int) (time.Duration, error) {
	p.send(keys, keys, 0)
	return p.work(keys, keys, false)
}

// connections gives the worker further connections, which do nothing.
func (p *pressure) connections(n int) (time.Duration, error) {
	for range n - 1 {
		channelOf(p.b, amqpURLOf(p.sidecar))
	}
	p.send(pressureJobs, pressureJobs, 0)
	return p.work(pressureJobs, 1, true)
}

func (p *pressure) bodies(kilobytes int) (time.Duration, error) {
	const jobs = 50
	p.send(jobs, jobs, kilobytes*1000)
	return p.work(jobs, 1, true)
}
