package bench

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// storeUse is what a Valkey has done: its script calls, its writes to sockets, and its CPU time.
type storeUse struct{ scripts, writes, cpuMicros, seconds float64 }

// useDuring measures a Valkey while work runs. It reads the counters over one connection, which adds one write.
func useDuring(b *testing.B, store *harness.DedicatedStore, work func()) storeUse {
	client, err := store.Client()
	require.NoError(b, err)
	defer client.Close()
	read := func() string {
		info, err := client.Do(b.Context(), client.B().Info().Section("everything").Build()).ToString()
		require.NoError(b, err)
		return info
	}
	before, start := read(), time.Now()
	work()
	after := read()
	growthOf := func(name string) float64 { return parseInfoValue(b, after, name) - parseInfoValue(b, before, name) }
	return storeUse{
		scripts:   growthOf("cmdstat_evalsha:calls"),
		writes:    growthOf("total_writes_processed"),
		cpuMicros: 1e6 * (growthOf("used_cpu_user") + growthOf("used_cpu_sys")),
		seconds:   time.Since(start).Seconds(),
	}
}

// without subtracts what idle sidecars use in the same time.
func (u storeUse) without(idle storeUse) storeUse {
	share := u.seconds / idle.seconds
	u.scripts -= share * idle.scripts
	u.writes -= share * idle.writes
	u.cpuMicros -= share * idle.cpuMicros
	return u
}

// BenchmarkContentionFleet counts what a fleet costs Valkey: idle, beside jobs of free keys, and when all wait for one key.
func BenchmarkContentionFleet(b *testing.B) {
	for _, row := range []struct {
		name, build string
		sidecars    int
	}{{"sidecars", "plain", 10}, {"sidecars", "plain", 40}, {"release", lastRelease, 40}} {
		b.Run(fmt.Sprint(row.name, "=", row.sidecars), func(b *testing.B) {
			oneRound(b)
			a := arena{b: b, broker: leasetest.ServiceURL(b, "FENCERIDER_TEST_AMQP_URL")}
			fleet, store := a.sidecars(row.name, row.build, row.sidecars)
			idle := measureFreeKeys(b, fleet, store)
			measureOneKey(b, fleet, store, idle)
		})
	}
}

// measureFreeKeys reports the cost of an idle sidecar, and of a job for which nobody waits. It returns the idle fleet's use.
func measureFreeKeys(b *testing.B, fleet contender, store *harness.DedicatedStore) storeUse {
	const jobs, twoSweeps = 500, 8750 * time.Millisecond
	k := fleet.startWorkers(b, poolShape{workers: 1, threads: 1, prefetch: 1})
	time.Sleep(twoSweeps / 2) // a sidecar's first sweep comes this long after its start

	idle := useDuring(b, store, func() { time.Sleep(twoSweeps) })
	sidecarSeconds := idle.seconds * float64(len(fleet.entries))
	b.ReportMetric(idle.scripts/sidecarSeconds, "idle_sidecar_scripts/s")
	b.ReportMetric(idle.cpuMicros/sidecarSeconds, "idle_sidecar_valkey_cpu_µs/s")

	free := useDuring(b, store, func() { k.run(b, distinctJobs(jobs, 0)) })
	b.ReportMetric(free.without(idle).writes/jobs, "socket_writes/free_job")
	return idle
}

// measureOneKey lets every sidecar but one wait for a long job, and then run a job of 50 ms.
func measureOneKey(b *testing.B, fleet contender, store *harness.DedicatedStore, idle storeUse) {
	const settling, watched = 1500 * time.Millisecond, 4375 * time.Millisecond
	waiters := len(fleet.entries) - 1
	k := fleet.startWorkers(b, poolShape{workers: waiters + 1, threads: 1, prefetch: 1})
	jobs := schedule{{key: "hot", work: settling + watched + 100*time.Millisecond}}
	for range waiters {
		jobs = append(jobs, timedJob{key: "hot", arrives: 300 * time.Millisecond, work: 50 * time.Millisecond})
	}
	var running sync.WaitGroup
	running.Go(func() { k.run(b, jobs) })
	defer running.Wait()
	time.Sleep(settling)

	waiting := useDuring(b, store, func() { time.Sleep(watched) })
	b.ReportMetric(waiting.writes/waiting.seconds, "waiting_socket_writes/s")

	handovers := useDuring(b, store, running.Wait)
	b.ReportMetric(handovers.scripts/float64(waiters), "scripts/handover")
	b.ReportMetric(handovers.without(idle).scripts/float64(waiters), "scripts_above_idle/handover")
	b.ReportMetric(1000*handovers.seconds/float64(waiters), "ms/hot_job")
}
