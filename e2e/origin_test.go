package e2e

import (
	"net/http"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
)

func TestLateResultDoesNotReplaceANewerOne(t *testing.T) {
	t.Parallel()
	p := newPipeline(t)
	c, replica := p.startStoringWorker(), p.startStoringWorker()
	old, later := p.twoScans("ordered", "late", "alone", "turn", "edited")
	ofOtherLock := p.scan("b", "other", "turn")["turn"]

	assert.Equal(t, "stored, stored, stored", c.store(old["ordered"], later["ordered"], later["ordered"]))

	assert.Equal(t, "stored", c.store(later["late"]))
	assert.Equal(t, "superseded", replica.store(old["late"]))
	assert.Equal(t, "new", p.value("late"))
	origins := p.stampOf("late").Origins.All()
	require.Len(t, origins, 1)
	assert.Equal(t, later["late"].Headers[fence.HeaderLeaseID], origins[0].LeaseID)

	assert.Equal(t, "stored", c.store(old["alone"]), "only a document with a later result refuses")

	assert.Equal(t, "stored, stored, superseded", c.store(later["turn"], ofOtherLock, old["turn"]))
	assert.Equal(t, "other", p.value("turn"))

	unstamped := amqp091.Publishing{Body: old["edited"].Body}
	assert.Equal(t, "stored, stored", c.store(later["edited"], unstamped))
	assert.Equal(t, "stored", replica.write([]byte(`{"_id":"edited","key":"edited","value":"without a job"}`)))
	assert.Equal(t, "superseded", c.store(old["edited"]))
	assert.Equal(t, "without a job", p.value("edited"))

	for _, worker := range []*consumer{c, replica} {
		require.NoError(t, worker.Channel.Close())
		assert.Zero(t, p.QueueDepth(worker.queue), "every job is done")
		assert.NotContains(t, worker.sidecar.Logs(), `"alert"`)
	}
}

func TestCopyOfAResultKeepsItsOrigin(t *testing.T) {
	t.Parallel()
	p := newPipeline(t)
	c := p.startStoringWorker()
	copies := map[string]func(amqp091.Delivery) amqp091.Publishing{
		"whole": unchanged,
		"bare":  func(job amqp091.Delivery) amqp091.Publishing { return amqp091.Publishing{Body: job.Body} },
		"new-id": func(job amqp091.Delivery) amqp091.Publishing {
			return amqp091.Publishing{MessageId: job.MessageId + "-retry", Body: job.Body}
		},
		"named": func(job amqp091.Delivery) amqp091.Publishing { return withLeaseID(job, string(job.Body)) },
	}

	for name, copyOf := range copies {
		retry := func(m amqp091.Publishing) amqp091.Publishing {
			job := c.take(m)
			m = c.send(copyOf(job))
			require.NoError(t, job.Ack(false))
			return m
		}
		old, later := p.twoScans(name)
		// The copy of the newer result gets the lower token of the storing worker.
		laterCopy, oldCopy := retry(later[name]), retry(retry(old[name]))

		assert.Equal(t, "stored, stored, superseded", c.store(oldCopy, laterCopy, oldCopy), name)
		assert.Equal(t, "new", p.value(name), name)
	}

	job := c.take(p.scan("a", "any", "event")["event"])
	job.Headers[fence.HeaderOrigin] = "copied from the job"
	event := c.send(amqp091.Publishing{Headers: job.Headers, Body: []byte(`{"key":"event"}`)})
	assert.NotContains(t, event.Headers, fence.HeaderOrigin, "an event is a new result")
}

// forward sends a job's body to another queue, under a new id.
func (c *consumer) forward(m amqp091.Publishing) amqp091.Publishing {
	c.T.Helper()
	job := c.take(m)
	m = c.send(amqp091.Publishing{MessageId: leaseclient.NewID("event"), Body: job.Body})
	require.NoError(c.T, job.Ack(false))
	return m
}

func TestForwardedResultsKeepTheirOrder(t *testing.T) {
	t.Parallel()
	p := newPipeline(t)
	storer := p.startStoringWorker()
	indexer := p.consume(p.startWith(strings.Replace(storerPolicy, "storer", "indexer", 1)), "-results")
	ofA, ofB := p.scan("a", "old", "event", "retry"), p.scan("b", "new", "event", "retry")

	first, second := storer.forward(ofA["event"]), storer.forward(ofB["event"])
	assert.Equal(t, "stored, superseded", indexer.store(second, first), "the events of two senders")
	assert.Equal(t, "superseded", indexer.store(indexer.forward(first)), "the indexer's delayed retry")
	assert.Equal(t, "new", p.value("event"))

	first, second = storer.forward(ofA["retry"]), storer.forward(ofB["retry"])
	assert.Equal(t, "stored, stored", storer.store(second, first), "delayed retries have no order of their own")

	old, later := p.twoScans("swapped")
	first, second = storer.forward(later["swapped"]), storer.forward(old["swapped"])
	assert.Equal(t, "stored, stored, stored, superseded", indexer.store(second, first, first, second), "one sender's order comes first")
	assert.Equal(t, "new", p.value("swapped"))
}

func TestNewResultWithTheBodyOfAJobIsNoRetry(t *testing.T) {
	t.Parallel()
	p := &pipeline{World: harness.NewWorld(t)}
	both := p.startWith(`version: 2
rabbit:
  acks: [{queue: "*-scans", key: host}, {queue: "*-results", key: _id}]
  rules: [{exchange: "", key: host}]
couch: {rules: [{database: "*", key: _id, origin: ordered}]}`)
	scanner, storer := p.consume(both, "-scans"), p.consume(both, "-results")
	run := func(body, result string) amqp091.Publishing {
		job := scanner.take(amqp091.Publishing{Body: []byte(body)})
		m := scanner.send(amqp091.Publishing{MessageId: leaseclient.NewID("result"), Body: []byte(result)})
		require.NoError(t, job.Ack(false))
		return m
	}

	for _, value := range []string{"up", "down", "up"} {
		result := run(`{"host":"a"}`, `{"_id":"state","host":"a","value":"`+value+`"}`)
		assert.Equal(t, "stored", storer.store(result))
	}
	assert.Equal(t, "up", p.value("state"), "a later run repeats an earlier result")

	forward := func(value string) amqp091.Publishing {
		body := `{"_id":"forwarded","host":"a","value":"` + value + `"}`
		return run(body, body)
	}
	old, later := forward("old"), forward("new")
	assert.Equal(t, "stored, superseded", storer.store(later, old), "a job without an origin is forwarded")
}

func TestDeletionKeepsTheOrderOfResults(t *testing.T) {
	t.Parallel()
	p := newPipeline(t)
	c, replica := p.startStoringWorker(), p.startStoringWorker()
	old, later := p.twoScans("deleted", "kept", "missed")
	remove := func(c *consumer, id string, m amqp091.Publishing) string {
		return c.duringJob(m, func() string { return c.outcome(http.MethodDelete, "/"+id+"?rev="+c.revision(id), "") })
	}

	c.store(old["deleted"])
	assert.Equal(t, "stored", remove(c, "deleted", later["deleted"]))
	assert.Equal(t, "superseded", c.store(old["deleted"]))
	assert.Empty(t, p.value("deleted"))
	assert.Equal(t, "stored", c.store(later["deleted"]))

	c.store(later["kept"])
	assert.Equal(t, "superseded", remove(c, "kept", old["kept"]))
	assert.Equal(t, "new", p.value("kept"))

	require.Empty(t, c.revision("missed"), "the worker sees that the document is missing")
	replica.store(later["missed"])
	remove(replica, "missed", later["missed"])
	create := func() string { return c.outcome(http.MethodPost, "", string(old["missed"].Body)) }
	assert.Equal(t, "superseded", c.duringJob(old["missed"], create))
	assert.Empty(t, p.value("missed"))
}
