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
	p := harness.NewPipeline(t)
	c, replica := p.StartStoringWorker(), p.StartStoringWorker()
	old, later := p.TwoScans("ordered", "late", "alone", "turn", "edited")
	ofOtherLock := p.Scan("b", "other", "turn")["turn"]

	assert.Equal(t, "stored, stored, stored", c.StoreResults(old["ordered"], later["ordered"], later["ordered"]))

	assert.Equal(t, "stored", c.StoreResults(later["late"]))
	assert.Equal(t, "superseded", replica.StoreResults(old["late"]))
	assert.Equal(t, "new", p.Value("late"))
	origins := p.StampOf("late").Origins.All()
	require.Len(t, origins, 1)
	assert.Equal(t, later["late"].Headers[fence.HeaderLeaseID], origins[0].LeaseID)

	assert.Equal(t, "stored", c.StoreResults(old["alone"]), "only a document with a later result refuses")

	assert.Equal(t, "stored, stored, superseded", c.StoreResults(later["turn"], ofOtherLock, old["turn"]))
	assert.Equal(t, "other", p.Value("turn"))

	unstamped := amqp091.Publishing{Body: old["edited"].Body}
	assert.Equal(t, "stored, stored", c.StoreResults(later["edited"], unstamped))
	assert.Equal(t, "stored", replica.WriteDocument([]byte(`{"_id":"edited","key":"edited","value":"without a job"}`)))
	assert.Equal(t, "superseded", c.StoreResults(old["edited"]))
	assert.Equal(t, "without a job", p.Value("edited"))

	for _, worker := range []*harness.PipelineWorker{c, replica} {
		require.NoError(t, worker.Channel.Close())
		assert.Zero(t, p.QueueDepth(worker.JobQueue), "every job is done")
		assert.NotContains(t, worker.Sidecar.Logs(), `"alert"`)
	}
}

func TestCopyOfAResultKeepsItsOrigin(t *testing.T) {
	t.Parallel()
	p := harness.NewPipeline(t)
	c := p.StartStoringWorker()
	copies := map[string]func(amqp091.Delivery) amqp091.Publishing{
		"whole": harness.Unchanged,
		"bare":  func(job amqp091.Delivery) amqp091.Publishing { return amqp091.Publishing{Body: job.Body} },
		"new-id": func(job amqp091.Delivery) amqp091.Publishing {
			return amqp091.Publishing{MessageId: job.MessageId + "-retry", Body: job.Body}
		},
		"named": func(job amqp091.Delivery) amqp091.Publishing { return withLeaseID(job, string(job.Body)) },
	}

	for name, copyOf := range copies {
		retry := func(m amqp091.Publishing) amqp091.Publishing {
			job := c.Take(m)
			m = c.SendMessage(copyOf(job))
			require.NoError(t, job.Ack(false))
			return m
		}
		old, later := p.TwoScans(name)
		// The copy of the newer result gets the lower token of the storing worker.
		laterCopy, oldCopy := retry(later[name]), retry(retry(old[name]))

		assert.Equal(t, "stored, stored, superseded", c.StoreResults(oldCopy, laterCopy, oldCopy), name)
		assert.Equal(t, "new", p.Value(name), name)
	}

	job := c.Take(p.Scan("a", "any", "event")["event"])
	job.Headers[fence.HeaderOrigin] = "copied from the job"
	event := c.SendMessage(amqp091.Publishing{Headers: job.Headers, Body: []byte(`{"key":"event"}`)})
	assert.NotContains(t, event.Headers, fence.HeaderOrigin, "an event is a new result")
}

func TestForwardedResultsKeepTheirOrder(t *testing.T) {
	t.Parallel()
	p := harness.NewPipeline(t)
	storer := p.StartStoringWorker()
	indexer := p.Consume(p.StartSidecar(strings.Replace(harness.StorerPolicy, "storer", "indexer", 1)), "-results")
	ofA, ofB := p.Scan("a", "old", "event", "retry"), p.Scan("b", "new", "event", "retry")

	first, second := storer.Forward(ofA["event"]), storer.Forward(ofB["event"])
	assert.Equal(t, "stored, superseded", indexer.StoreResults(second, first), "the events of two senders")
	assert.Equal(t, "superseded", indexer.StoreResults(indexer.Forward(first)), "the indexer's delayed retry")
	assert.Equal(t, "new", p.Value("event"))

	first, second = storer.Forward(ofA["retry"]), storer.Forward(ofB["retry"])
	assert.Equal(t, "stored, stored", storer.StoreResults(second, first), "delayed retries have no order of their own")

	old, later := p.TwoScans("swapped")
	first, second = storer.Forward(later["swapped"]), storer.Forward(old["swapped"])
	assert.Equal(t, "stored, stored, stored, superseded", indexer.StoreResults(second, first, first, second), "one sender's order comes first")
	assert.Equal(t, "new", p.Value("swapped"))
}

func TestNewResultWithTheBodyOfAJobIsNoRetry(t *testing.T) {
	t.Parallel()
	p := &harness.Pipeline{World: harness.NewWorld(t)}
	both := p.StartSidecar(`version: 2
rabbit:
  acks: [{queue: "*-scans", key: host}, {queue: "*-results", key: _id}]
  rules: [{exchange: "", key: host}]
couch: {rules: [{database: "*", key: _id, origin: ordered}]}`)
	scanner, storer := p.Consume(both, "-scans"), p.Consume(both, "-results")
	run := func(body, result string) amqp091.Publishing {
		job := scanner.Take(amqp091.Publishing{Body: []byte(body)})
		m := scanner.SendMessage(amqp091.Publishing{MessageId: leaseclient.NewID("result"), Body: []byte(result)})
		require.NoError(t, job.Ack(false))
		return m
	}

	for _, value := range []string{"up", "down", "up"} {
		result := run(`{"host":"a"}`, `{"_id":"state","host":"a","value":"`+value+`"}`)
		assert.Equal(t, "stored", storer.StoreResults(result))
	}
	assert.Equal(t, "up", p.Value("state"), "a later run repeats an earlier result")

	forward := func(value string) amqp091.Publishing {
		body := `{"_id":"forwarded","host":"a","value":"` + value + `"}`
		return run(body, body)
	}
	old, later := forward("old"), forward("new")
	assert.Equal(t, "stored, superseded", storer.StoreResults(later, old), "a job without an origin is forwarded")
}

func TestDeletionKeepsTheOrderOfResults(t *testing.T) {
	t.Parallel()
	p := harness.NewPipeline(t)
	c, replica := p.StartStoringWorker(), p.StartStoringWorker()
	old, later := p.TwoScans("deleted", "kept", "missed")
	remove := func(c *harness.PipelineWorker, id string, m amqp091.Publishing) string {
		return c.DuringJob(m, func() string { return c.Outcome(http.MethodDelete, "/"+id+"?rev="+c.Revision(id), "") })
	}

	c.StoreResults(old["deleted"])
	assert.Equal(t, "stored", remove(c, "deleted", later["deleted"]))
	assert.Equal(t, "superseded", c.StoreResults(old["deleted"]))
	assert.Empty(t, p.Value("deleted"))
	assert.Equal(t, "stored", c.StoreResults(later["deleted"]))

	c.StoreResults(later["kept"])
	assert.Equal(t, "superseded", remove(c, "kept", old["kept"]))
	assert.Equal(t, "new", p.Value("kept"))

	require.Empty(t, c.Revision("missed"), "the worker sees that the document is missing")
	replica.StoreResults(later["missed"])
	remove(replica, "missed", later["missed"])
	create := func() string { return c.Outcome(http.MethodPost, "", string(old["missed"].Body)) }
	assert.Equal(t, "superseded", c.DuringJob(old["missed"], create))
	assert.Empty(t, p.Value("missed"))
}
