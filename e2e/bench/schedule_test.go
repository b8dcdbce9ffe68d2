package bench

import (
	"cmp"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// timedJob is a job that only sleeps. Its times count from the start of its round.
type timedJob struct {
	key           string
	arrives, work time.Duration
	// starts and ends are zero until the job has run.
	starts, ends time.Duration
}

// schedule has the jobs of a round, in the order of their arrival.
type schedule []timedJob

const (
	// arrivalTime is how long jobs arrive in a round. roundJobs keep eight threads busy for 70 % of that time.
	arrivalTime = 5 * time.Second
	roundJobs   = 225
	// zipfKeys is the number of keys under Zipf's law. The first one gets 13 % of the jobs.
	zipfKeys = 1000
	// A burst has burstJobs jobs of a new key.
	burstJobs  = 24
	burstEvery = 1500 * time.Millisecond
)

// distinctJobs returns jobs that have a key each, and arrive at once.
func distinctJobs(n int, work time.Duration) (jobs schedule) {
	for _, key := range makeKeys("distinct", n) {
		jobs = append(jobs, timedJob{key: key, work: work})
	}
	return jobs
}

func upTo(r *rand.Rand, d time.Duration) time.Duration { return time.Duration(r.Int64N(int64(d))) }

// randomJob returns a job of 50 to 200 ms.
func randomJob(r *rand.Rand, key string, arrives time.Duration) timedJob {
	return timedJob{key: key, arrives: arrives, work: 50*time.Millisecond + upTo(r, 150*time.Millisecond)}
}

// zipfJobs returns jobs that arrive at random. Each key gets its exact share under Zipf's law.
func zipfJobs(r *rand.Rand) (jobs schedule) {
	sum, sums := 0.0, make([]float64, zipfKeys)
	for rank := range sums {
		sum += 1 / float64(rank+1)
		sums[rank] = sum
	}
	for i := range roundJobs {
		rank, _ := slices.BinarySearch(sums, sum*(float64(i)+0.5)/roundJobs)
		jobs = append(jobs, randomJob(r, fmt.Sprint("zipf-", rank), upTo(r, arrivalTime)))
	}
	return jobs.byArrival()
}

// backlogJobs returns the jobs of [zipfJobs], which all wait at the start.
func backlogJobs(r *rand.Rand) schedule {
	jobs := zipfJobs(r)
	for i := range jobs {
		jobs[i].arrives = 0
	}
	return jobs
}

// burstyJobs returns jobs of distinct keys that arrive at random, and three bursts among them.
func burstyJobs(r *rand.Rand) (jobs schedule) {
	for _, key := range makeKeys("calm", roundJobs/2) {
		jobs = append(jobs, randomJob(r, key, upTo(r, arrivalTime)))
	}
	arrives := 250 * time.Millisecond
	for _, key := range makeKeys("burst", 3) {
		for range burstJobs {
			jobs = append(jobs, randomJob(r, key, arrives))
		}
		arrives += burstEvery
	}
	return jobs.byArrival()
}

func (s schedule) byArrival() schedule {
	slices.SortStableFunc(s, func(a, b timedJob) int { return cmp.Compare(a.arrives, b.arrives) })
	return s
}

// ideal runs the jobs under a central scheduler that costs nothing: a free thread takes the oldest job whose key is free.
func (s schedule) ideal(threads int) schedule {
	const never = time.Duration(math.MaxInt64)
	jobs := slices.Clone(s)
	for now := time.Duration(0); now != never; {
		running := map[string]bool{}
		for _, j := range jobs {
			if j.ends > now {
				running[j.key] = true
			}
		}
		next := never
		for i := range jobs {
			j := &jobs[i]
			if waits := j.ends == 0 && j.arrives <= now; waits && !running[j.key] && len(running) < threads {
				j.starts, j.ends = now, now+j.work
				running[j.key] = true
			}
			if event := max(j.arrives, j.ends); event > now {
				next = min(next, event)
			}
		}
		now = next
	}
	return jobs
}

func (s schedule) byKey() map[string]schedule {
	keys := map[string]schedule{}
	for _, j := range s {
		keys[j.key] = append(keys[j.key], j)
	}
	return keys
}

// overlaps returns the keys of which two jobs have run at once.
func (s schedule) overlaps() (keys []string) {
	for key, jobs := range s.byKey() {
		slices.SortFunc(jobs, func(a, b timedJob) int { return cmp.Compare(a.starts, b.starts) })
		for i, j := range jobs[1:] {
			if j.starts < jobs[i].ends {
				keys = append(keys, key)
			}
		}
	}
	return keys
}

// span returns when the last job has ended.
func (s schedule) span() (last time.Duration) {
	for _, j := range s {
		last = max(last, j.ends)
	}
	return last
}

// latency returns the mean time from arrival to end, over the keys whose number of jobs is in a range.
func (s schedule) latency(fewest, most int) time.Duration {
	sum, n, keys := time.Duration(0), 0, s.byKey()
	for _, j := range s {
		if jobs := len(keys[j.key]); jobs >= fewest && jobs <= most {
			sum += j.ends - j.arrives
			n++
		}
	}
	return sum / time.Duration(n)
}

// coldLatency is the latency of the keys that have at most two jobs.
func (s schedule) coldLatency() time.Duration { return s.latency(1, 2) }

// hotLatency is the latency of the keys that have over half as many jobs as the busiest one.
func (s schedule) hotLatency() time.Duration {
	most := 0
	for _, jobs := range s.byKey() {
		most = max(most, len(jobs))
	}
	return s.latency(most/2+1, most)
}

func TestIdealSchedulerStartsTheOldestJobWhoseKeyIsFree(t *testing.T) {
	plan := schedule{
		{key: "hot", work: 10},
		{key: "hot", work: 10},
		{key: "hot", work: 10},
		{key: "a", arrives: 1, work: 4},
		{key: "b", arrives: 2, work: 5},
	}

	ran := plan.ideal(2)

	assert.EqualValues(t, 30, ran.span())
	assert.EqualValues(t, (10+20+30)/3, ran.hotLatency())
	assert.EqualValues(t, (4+8)/2, ran.coldLatency())
	assert.Empty(t, ran.overlaps())

	ran[1].starts--
	assert.Equal(t, []string{"hot"}, ran.overlaps())
}
