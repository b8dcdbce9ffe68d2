package bench

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// comparedSidecar is a sidecar of a comparison with the last release.
type comparedSidecar struct {
	*harness.Sidecar
	ask func(path, body string) (int, map[string]any)
}

// againstRelease runs n units of work at a sidecar of the last release and at the present one, in alternating rounds. prepare
// returns a peer's work, and may set its function before.
func againstRelease(b *testing.B, n int, unit string, prepare func(r comparedSidecar, p *peer) func()) {
	b.Helper()
	w := harness.NewWorldWithBuild(b, "plain")
	w.WithJobs()
	peers := []*peer{{name: lastRelease}, {name: "sidecar"}}
	for i, build := range []string{lastRelease, w.Build} {
		s := jobSidecar(w, build)
		peers[i].pids = []int{s.Cmd.Process.Pid}
		peers[i].work = prepare(comparedSidecar{Sidecar: s, ask: controlClient(s)}, peers[i])
	}
	rounds(b, peers, n, unit, func(p *peer, _ int) { p.work() })
	b.ReportMetric(peers[1].cpu.Seconds()/peers[0].cpu.Seconds(), "sidecar_cpu_of_"+lastRelease)
}

// jobRunner returns the work of n short jobs, which are queued before each round.
func (r comparedSidecar) jobRunner(p *peer, consumers, n int) func() {
	w := r.World
	k := w.JobWorker(r.Couch, r.AMQP, consumers)
	p.before = func() {
		_, err := w.Channel.QueuePurge(w.Queue, false)
		require.NoError(w.T, err)
		w.QueueJobs(makeKeys("t", n)...)
	}
	p.before()
	k.Work(n)
	return func() { k.Work(n) }
}

// BenchmarkReleaseJobs has more jobs in a round than [BenchmarkJobs], and no other peer, so it shows smaller changes.
func BenchmarkReleaseJobs(b *testing.B) {
	for _, row := range []jobRow{{1, 150, "known", 0}, {16, 400, "known", 0}} {
		b.Run(row.String(), func(b *testing.B) {
			againstRelease(b, row.jobs, "job", func(r comparedSidecar, p *peer) func() { return r.jobRunner(p, row.consumers, row.jobs) })
		})
	}
}

// BenchmarkReleaseHotKeys compares the CPU time of four sidecars whose workers share busy keys.
func BenchmarkReleaseHotKeys(b *testing.B) {
	shape := poolShape{workers: 4, threads: 4, prefetch: 4}
	a := arena{b: b, broker: leasetest.ServiceURL(b, "FENCERIDER_TEST_AMQP_URL")}
	released, _ := a.sidecars(lastRelease, lastRelease, shape.workers)
	present, _ := a.sidecars("sidecar", "plain", shape.workers)
	crews := []*workerPool{released.startWorkers(b, shape), present.startWorkers(b, shape)}
	for _, traffic := range keyLoads {
		b.Run(traffic.name, func(b *testing.B) {
			plan := traffic.plan(rand.New(rand.NewPCG(1, 0)))
			var peers []*peer
			for _, k := range crews {
				peers = append(peers, &peer{name: k.name, pids: k.pids, work: func() { k.run(b, plan) }})
			}
			rounds(b, peers, len(plan), "job", func(p *peer, _ int) { p.work() })
			b.ReportMetric(peers[1].cpu.Seconds()/peers[0].cpu.Seconds(), "sidecar_cpu_of_"+lastRelease)
		})
	}
}

// BenchmarkReleaseBurst gives 64 consumers a burst of jobs, after a quiet minute of both sidecars.
func BenchmarkReleaseBurst(b *testing.B) {
	const jobs = 256
	againstRelease(b, jobs, "job", func(r comparedSidecar, p *peer) func() {
		work := r.jobRunner(p, 64, jobs)
		queue := p.before
		p.before = func() {
			<-time.After(30 * time.Second) // the other sidecar's turn is the other half
			queue()
		}
		return work
	})
}

// BenchmarkReleaseRevocation measures the time from a revocation to the worker's event.
func BenchmarkReleaseRevocation(b *testing.B) {
	const n = 40
	againstRelease(b, n, "revocation", func(r comparedSidecar, p *peer) func() {
		events := r.Events()
		names := makeKeys(p.name, n)
		p.before = func() {
			names = makeKeys(leaseclient.NewID("t"), n)
			for _, name := range names {
				mustAcquire(b, r.ask, name)
			}
		}
		return func() {
			for _, name := range names {
				r.World.InvalidateLease(harness.Identity(b, name), leaseclient.StateRevoked)
				harness.WaitForEvent(b, events, "lease_lost")
			}
		}
	})
}

// BenchmarkReleaseBesideLargeWrites measures short jobs and renewals while the same sidecar carries large writes without a pause.
func BenchmarkReleaseBesideLargeWrites(b *testing.B) {
	const jobs = 60
	body := `{"target":"large","rows":[` + strings.Repeat(`{"n":1,"text":"abc"},`, 1_000_000/21) + `{}]}`
	for name, write := range map[string]func(send sender, id string) error{
		"body=1MB": func(send sender, id string) error {
			_, err := send(http.MethodPut, "/"+id, body, http.StatusCreated)
			return err
		},
		"attachment=64MiB": attachmentWriter(strings.Repeat("x", 64<<20)),
	} {
		b.Run(name, func(b *testing.B) {
			renewals := map[string][]time.Duration{}
			againstRelease(b, jobs, "job", func(r comparedSidecar, p *peer) func() {
				work := r.jobRunner(p, 1, jobs)
				return func() { renewals[p.name] = append(renewals[p.name], r.whileWriting(b, write, work)...) }
			})
			for name, all := range renewals {
				slices.Sort(all)
				millis(b, all[len(all)/2], name+"_renewal_ms")
				millis(b, all[len(all)*99/100], name+"_renewal_p99_ms")
			}
		})
	}
}

// attachmentWriter returns a write that creates a document of the target "large", and adds an attachment.
func attachmentWriter(content string) func(send sender, id string) error {
	return func(send sender, id string) error {
		created, err := send(http.MethodPut, "/"+id, `{"target":"large"}`, http.StatusCreated)
		if err != nil {
			return err
		}
		rev := harness.Response{Body: string(created)}.JSON()["rev"]
		_, err = send(http.MethodPut, fmt.Sprintf("/%s/file?rev=%s", id, rev), content, http.StatusCreated)
		return err
	}
}

// whileWriting does some work beside a series of writes, and returns the times of the renewals of their lease meanwhile.
func (r comparedSidecar) whileWriting(b *testing.B, write func(send sender, id string) error, work func()) (renewals []time.Duration) {
	b.Helper()
	lease := fmt.Sprintf(`{"lease_id":%q}`, mustAcquire(b, r.ask, "large")["lease_id"])
	done := make(chan struct{})
	lasts := func(pause time.Duration) bool {
		select {
		case <-done:
			return false
		case <-time.After(pause):
			return true
		}
	}
	var others errgroup.Group
	others.Go(func() error {
		load(r.World, b, "http://"+r.Couch+"/"+r.World.DB, 1, 1, func(_ int, send sender) (err error) {
			for err == nil && lasts(time.Millisecond) {
				err = write(send, leaseclient.NewID("doc"))
			}
			return err
		})
		return nil
	})
	others.Go(func() error {
		for lasts(20 * time.Millisecond) {
			began := time.Now()
			if code, answer := r.ask("/v1/leases/renew", lease); code != http.StatusOK {
				return fmt.Errorf("a renewal is answered %d %v", code, answer)
			}
			renewals = append(renewals, time.Since(began))
		}
		return nil
	})
	work()
	close(done)
	require.NoError(b, others.Wait())
	r.ask("/v1/leases/release", lease)
	return renewals
}
