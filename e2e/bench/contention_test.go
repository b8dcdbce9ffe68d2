package bench

import (
	"fmt"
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
		k := c.startWorkers(b, poolShape{workers: 1, threads: threads, prefetch: threads})
		peers = append(peers, &peer{name: c.name, pids: c.pids, work: func() {
			for range backlogs {
				k.run(b, jobs)
			}
		}})
	}
	rounds(b, peers, backlogs*len(jobs), "job", func(p *peer, _ int) { p.work() })
	b.ReportMetric(speeds(peers[1], peers[0])[b.N/2], lastRelease+"_of_lock")
}

// keyLoad is a kind of traffic, and the times by which it is judged.
type keyLoad struct {
	name     string
	plan     func(*rand.Rand) schedule
	measures measures
}

// measures has the figures of a schedule, by the text that their units add to a contender's name.
type measures map[string]func(schedule) time.Duration

var keyLoads = []keyLoad{
	{"bursts", burstyJobs, measures{"": schedule.coldLatency}},
	{"zipf", zipfJobs, measures{"": schedule.hotLatency, "_other_keys": schedule.coldLatency}},
	{"backlog", backlogJobs, measures{"": schedule.span}},
}

// BenchmarkContentionKeys compares the ways to run one job per key while keys are busy. Each figure is a multiple of the
// time under an ideal scheduler. The contender "concurrency" is the sidecar with FENCERIDER_CONCURRENCY set
// to the number of threads. It runs only if the prefetch is higher, because the setting has no effect otherwise.
func BenchmarkContentionKeys(b *testing.B) {
	const mostWorkers = 8
	a := arena{b: b, broker: harness.NewDedicatedBroker(b, "", "rabbitmq_consistent_hash_exchange").URL}
	released, _ := a.sidecars("release", lastRelease, mostWorkers)
	present, _ := a.sidecars("sidecar", "plain", mostWorkers)
	all := []contender{present, released, a.blockingLock(), a.lockWithRequeue(), a.advisoryLock(), a.hashExchange()}
	for _, shape := range []poolShape{
		{workers: mostWorkers, threads: 1, prefetch: 1},
		{workers: mostWorkers, threads: 1, prefetch: 4},
		{workers: mostWorkers, threads: 1, prefetch: 16},
		{workers: 4, threads: 4, prefetch: 4},
		{workers: 4, threads: 4, prefetch: 16},
	} {
		b.Run(shape.String(), func(b *testing.B) {
			var crews []*workerPool
			for _, c := range all {
				crews = append(crews, c.startWorkers(b, shape))
			}
			if shape.prefetch > shape.threads {
				setting := fmt.Sprint("FENCERIDER_CONCURRENCY=", shape.threads)
				limited, _ := arena{b: b, broker: a.broker}.sidecars("concurrency", "plain", shape.workers, setting)
				crews = append(crews, limited.startWorkers(b, shape))
			}
			for _, traffic := range keyLoads {
				b.Run(traffic.name, func(b *testing.B) { compareSchedules(b, crews, shape, traffic) })
			}
		})
	}
}

// compareSchedules gives all crews the same jobs at the same time, so that the machine disturbs them alike.
func compareSchedules(b *testing.B, crews []*workerPool, shape poolShape, traffic keyLoad) {
	const stagger = 70 * time.Millisecond // keeps the crews' bursts apart
	ratios := map[string][]float64{}
	for round := 0; b.Loop(); round++ {
		plan := traffic.plan(rand.New(rand.NewPCG(uint64(round), 0)))
		ideal, actual := plan.ideal(shape.workers*shape.threads), make([]schedule, len(crews))
		var running sync.WaitGroup
		for i, k := range crews {
			running.Go(func() {
				time.Sleep(time.Duration((i+round)%len(crews)) * stagger)
				actual[i] = k.run(b, plan)
			})
		}
		running.Wait()
		for i, k := range crews {
			for suffix, measure := range traffic.measures {
				unit := k.name + suffix + "/ideal"
				ratios[unit] = append(ratios[unit], measure(actual[i]).Seconds()/measure(ideal).Seconds())
			}
		}
	}
	for unit, all := range ratios {
		slices.Sort(all)
		b.ReportMetric(all[len(all)/2], unit)
	}
}
