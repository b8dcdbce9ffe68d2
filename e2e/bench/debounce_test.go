package bench

import (
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

const pileKeys, pileJobs = 10, 1010

// BenchmarkPileUp sends a backlog in which 1,000 jobs repeat the first ten, and lets one consumer work it off.
func BenchmarkPileUp(b *testing.B) {
	for _, work := range []time.Duration{0, 20 * time.Millisecond} {
		b.Run(fmt.Sprint("work=", work), func(b *testing.B) {
			peers := []*peer{
				backlogStrategy{work: work}.peer(b, "no_skipping"),
				backlogStrategy{work: work, locks: true}.peer(b, "lock_at_enqueue"),
				backlogStrategy{work: work, skips: true}.peer(b, "recipe"),
			}
			rounds(b, peers, pileJobs, "job", func(p *peer, _ int) { p.work() })
			for _, p := range peers {
				millis(b, median(p.took), p.name+"_ms")
			}
		})
	}
}

// backlogStrategy is one way to handle the backlog.
type backlogStrategy struct {
	*harness.World
	work time.Duration
	// skips follows docs/debouncing.md. locks takes a lock in Valkey before it sends a job, and has no sidecar.
	skips, locks bool
	couch        string
}

func (p backlogStrategy) peer(b *testing.B, name string) *peer {
	p.World = harness.NewWorldWithBuild(b, "plain")
	p.WithJobs("retry_and_reply: with_job")
	ch := p.Channel
	p.couch = p.CouchURLWithoutAuth()
	if !p.locks {
		s := jobSidecar(p.World, p.Build)
		ch, p.couch = s.Worker().Channel, "http://"+s.Couch
	}
	require.NoError(b, ch.Qos(4, 0, false))

	var keys []string
	round := 0
	before := func() {
		round++
		keys = makeKeys(fmt.Sprint("round", round), pileKeys)
		for _, key := range keys {
			p.Direct(http.MethodPut, "/"+key, kilobyte, http.StatusCreated)
		}
	}
	return &peer{name: name, before: before, work: func() { p.drain(ch, p.send(keys)) }}
}

// send returns the number of jobs that have reached the queue.
func (p backlogStrategy) send(keys []string) int {
	var jobs []string
	for n := range pileJobs {
		key := keys[n%len(keys)]
		lock := p.Admin.B().Setnx().Key(p.Namespace + key).Value("1")
		if p.locks {
			free, err := p.Admin.Do(p.T.Context(), lock.Build()).AsBool()
			require.NoError(p.T, err)
			if !free {
				continue
			}
		}
		jobs = append(jobs, key)
	}
	p.QueueJobs(jobs...)
	return len(jobs)
}

func (p backlogStrategy) drain(ch *amqp091.Channel, n int) {
	jobs, err := ch.Consume(p.Queue+"-jobs", "pile", false, false, false, false, nil)
	require.NoError(p.T, err)
	for range n {
		job := harness.Receive(p.T, "a job", jobs)
		key := fmt.Sprint(job.Headers["target"])
		p.reindex(key)
		if p.locks {
			require.NoError(p.T, p.Admin.Do(p.T.Context(), p.Admin.B().Del().Key(p.Namespace+key).Build()).Error())
		}
		require.NoError(p.T, job.Ack(false))
	}
	require.NoError(p.T, ch.Cancel("pile", false))
}

func (p backlogStrategy) reindex(key string) {
	ask := func(method, path, body string) harness.Response {
		answer, err := p.Do(p.couch, method, path, body)
		require.NoError(p.T, err)
		return answer
	}
	path := "/index-" + key
	revision, entry := ask(http.MethodGet, "/"+key, "").JSON()["_rev"], ask(http.MethodGet, path, "").JSON()
	if p.skips && entry["source_rev"] == revision {
		return
	}
	time.Sleep(p.work) // stands for the job's work
	if stored, exists := entry["_rev"].(string); exists {
		path += "?rev=" + stored
	}
	written := ask(http.MethodPut, path, fmt.Sprintf(`{"target":%q,"source_rev":%q}`, key, revision))
	require.Equal(p.T, http.StatusCreated, written.Code, written.Body)
}
