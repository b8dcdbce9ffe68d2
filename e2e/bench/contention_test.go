package bench

import (
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// BenchmarkContentionThreads gives 64 threads on one channel jobs of 100 ms and of distinct keys. Every server is 2 ms away.
func BenchmarkContentionThreads(b *testing.B) {
	const threads, backlogs = 64, 5
	a := arena{b: b, broker: leasetest.ServiceURL(b, "FENCERIDER_TEST_AMQP_URL"), delay: 2 * time.Millisecond}
	released, _ := a.sidecars("release", lastRelease, 1)
	present, _ := a.sidecars("sidecar", "plain", 1)
	jobs := distinctJobs(2*threads, 100*time.Millisecond)
	var peers []*peer
	for _, c := range []contender{a.blockingLock(), released, present} {
		k := c.hire(b, crewShape{workers: 1, threads: threads, prefetch: threads})
		peers = append(peers, &peer{name: c.name, pids: c.pids, work: func() {
			for range backlogs {
				k.run(b, jobs)
			}
		}})
	}
	rounds(b, peers, backlogs*len(jobs), "job", func(p *peer, _ int) { p.work() })
	b.ReportMetric(speeds(peers[1], peers[0])[b.N/2], lastRelease+"_of_lock")
}

// keyLoad is a kind of traffic, and the time by which it is judged.
type keyLoad struct {
	name    string
	plan    func(*rand.Rand) schedule
	measure func(schedule) time.Duration
}

var keyLoads = []keyLoad{
	{"bursts", burstyJobs, schedule.coldLatency},
	{"zipf", zipfJobs, schedule.hotLatency},
	{"backlog", backlogJobs, schedule.span},
}

// BenchmarkContentionKeys compares the ways to run one job per key while keys are busy. Each figure is a multiple of the
// time under an ideal scheduler.
func BenchmarkContentionKeys(b *testing.B) {
	const mostWorkers = 8
	a := arena{b: b, broker: harness.NewOwnBroker(b, "", "rabbitmq_consistent_hash_exchange").URL}
	released, _ := a.sidecars("release", lastRelease, mostWorkers)
	present, _ := a.sidecars("sidecar", "plain", mostWorkers)
	all := []contender{present, released, a.blockingLock(), a.lockWithRequeue(), a.advisoryLock(), a.hashExchange()}
	for _, shape := range []crewShape{
		{workers: mostWorkers, threads: 1, prefetch: 1},
		{workers: 4, threads: 4, prefetch: 4},
		{workers: 4, threads: 4, prefetch: 16},
	} {
		b.Run(shape.String(), func(b *testing.B) {
			var crews []*crew
			for _, c := range all {
				crews = append(crews, c.hire(b, shape))
			}
			for _, traffic := range keyLoads {
				b.Run(traffic.name, func(b *testing.B) { compareSchedules(b, crews, shape, traffic) })
			}
		})
	}
}

// compareSchedules gives all crews the same jobs at the same time, so that the machine disturbs them alike.
func compareSchedules(b *testing.B, crews []*crew, shape crewShape, traffic keyLoad) {
	const stagger = 70 * time.Millisecond // keeps the crews' bursts apart
	ratios := make([][]float64, len(crews))
	for round := 0; b.Loop(); round++ {
		plan := traffic.plan(rand.New(rand.NewPCG(uint64(round), 0)))
		ideal := traffic.measure(plan.ideal(shape.workers * shape.threads))
		var running sync.WaitGroup
		for i, k := range crews {
			running.Go(func() {
				time.Sleep(time.Duration((i+round)%len(crews)) * stagger)
				took := traffic.measure(k.run(b, plan))
				ratios[i] = append(ratios[i], took.Seconds()/ideal.Seconds())
			})
		}
		running.Wait()
	}
	for i, k := range crews {
		slices.Sort(ratios[i])
		b.ReportMetric(ratios[i][len(ratios[i])/2], k.name+"/ideal")
	}
}
