package e2e

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestBulkRefusesOnlyItsSupersededRows(t *testing.T) {
	t.Parallel()
	p := newPipeline(t)
	c := p.startStoringWorker()
	old, later := p.twoScans("late")
	c.store(later["late"])
	bulk := func(docs ...string) (codes []string) {
		a, err := c.request(http.MethodPost, "/_bulk_docs", `{"docs":[`+strings.Join(docs, ",")+`]}`)
		require.NoError(t, err)
		require.Equal(t, http.StatusCreated, a.Code, a.Body)
		var rows []struct{ Code string }
		require.NoError(t, json.Unmarshal([]byte(a.Body), &rows))
		for _, row := range rows {
			codes = append(codes, row.Code)
		}
		return codes
	}

	c.take(old["late"])
	late := c.revised(old["late"].Body)

	assert.Equal(t, []string{"superseded", ""}, bulk(late, `{"_id":"detail","key":"late","value":"old"}`))
	assert.Equal(t, []string{"superseded"}, bulk(late))
	assert.Equal(t, []string{"superseded"}, bulk(c.revised([]byte(`{"_id":"late","_deleted":true}`))))
	assert.Equal(t, "new", p.value("late"))
	assert.Len(t, p.stampOf("detail").Origins.All(), 1, "a row records its origin")
}

func TestCopyRequestIsOrderedByItsDestination(t *testing.T) {
	t.Parallel()
	p := newPipeline(t)
	c := p.startStoringWorker()
	old, later := p.twoScans("source")
	c.store(later["source"])
	copyTo := func(destination string) func() string {
		if rev := c.revision(destination); rev != "" {
			destination += "?rev=" + rev
		}
		return func() string { return c.outcome("COPY", "/source", "", "Destination", destination) }
	}

	assert.Equal(t, "stored", copyTo("plain")())
	assert.Empty(t, p.stampOf("plain").Origins.All(), "the origins of the source are not copied")

	assert.Equal(t, "stored", c.duringJob(old["source"], copyTo("twin")))
	assert.Equal(t, "stored", c.duringJob(later["source"], copyTo("twin")))
	assert.Equal(t, "superseded", c.duringJob(old["source"], copyTo("twin")))
	assert.Equal(t, p.stampOf("source").Origins, p.stampOf("twin").Origins)
}

func TestStreamedAttachmentKeepsTheOrderOfResults(t *testing.T) {
	t.Parallel()
	p := newPipeline(t)
	c := p.startStoringWorker()
	old, later := p.twoScans("page")
	c.store(old["page"])
	attach := func() string {
		return c.outcome(http.MethodPut, "/page/file?rev="+c.revision("page"), strings.Repeat("x", 2<<20), "Content-Type", "text/plain")
	}

	assert.Equal(t, "stored", c.duringJob(later["page"], attach))

	assert.Equal(t, "superseded", c.duringJob(old["page"], attach))
	assert.Equal(t, "superseded", c.store(old["page"]))
	assert.Contains(t, p.Get("page"), "_attachments")
}

func TestWriteWithLeaseIDHasTheOriginOfThatJob(t *testing.T) {
	t.Parallel()
	p := newPipeline(t)
	c := p.startStoringWorker()
	old, later := p.twoScans("one", "two", "index")
	c.store(later["index"])
	stale, fresh := c.take(old["one"]), c.take(later["two"])
	write := func(job amqp091.Delivery, doc []byte) string {
		return c.write(doc, "Fencerider-Lease", job.Headers["x-fencerider-job-lease"].(string))
	}

	assert.Equal(t, "superseded", write(stale, old["index"].Body), "for a target without a job")

	assert.Equal(t, "stored", write(fresh, later["one"].Body), "for the target of the stale job")
	assert.Equal(t, "superseded", write(stale, old["one"].Body), "for its own target")
	assert.Equal(t, "superseded", c.write(old["one"].Body), "without a name")

	assert.Equal(t, "new new", p.value("index")+" "+p.value("one"))
}

func TestWriteWithoutLeaseIDDuringOutdatedStaleAttemptRaisesAlert(t *testing.T) {
	t.Parallel()
	p := newPipeline(t)
	c := p.consume(p.startWith(strings.Replace(storerPolicy, "with_job", "with_job, lost_job: names_lease", 1)), "-results")
	old, later := p.twoScans("page")
	c.store(later["page"])
	c.take(old["page"])
	require.NoError(t, c.Conn.Close())

	next := p.consume(c.sidecar, "-results")
	// The write gets the lease of the stale attempt, and with it that job's origin.
	assert.NotEqual(t, "stored", next.store(p.scan("a", "newest", "page")["page"]))

	leasetest.Eventually(t, "the job is over", func() bool { return c.sidecar.Metric(`fencerider_jobs{state="in_hand"}`) == 0 })
	assert.Equal(t, 1.0, alertsOfKind(c.sidecar, "lost_result"))
}

func TestCopyInATransactionKeepsItsOrigin(t *testing.T) {
	t.Parallel()
	p := newPipeline(t)
	c := p.startStoringWorker()
	old, later := p.twoScans("page")
	transacted, err := c.Conn.Channel()
	require.NoError(t, err)
	require.NoError(t, transacted.Tx())

	job := c.take(old["page"])
	require.NoError(t, transacted.Publish("", p.Queue, false, false, unchanged(job)))
	require.NoError(t, transacted.TxCommit())
	require.NoError(t, job.Ack(false))

	assert.Equal(t, "stored, superseded", c.store(later["page"], p.nextMessage()))
}

func TestRelockKeepsTheOrderOfResults(t *testing.T) {
	t.Parallel()
	p := newPipeline(t)
	before := p.startStoringWorker()
	old, later := p.twoScans("page")
	before.store(later["page"])
	before.sidecar.Stop()
	formerLock, renamed := p.stampOf("page").LockKey, strings.Replace(storerPolicy, "actor_name: storer", "actor_name: renamed", 1)

	moved := relockWith(p.World, []string{p.policyFile(renamed)})

	require.Zero(t, moved.code, moved.stderr)
	assert.NotEqual(t, formerLock, p.stampOf("page").LockKey)
	assert.Equal(t, "superseded, stored", p.consume(p.startWith(renamed), "-results").store(old["page"], later["page"]))
}

func TestReplicasStoreShuffledResultsInOrder(t *testing.T) {
	t.Parallel()
	p := newPipeline(t)
	replicas := []*consumer{p.startStoringWorker(), p.startStoringWorker()}
	var documents []string
	for n := range 12 {
		documents = append(documents, fmt.Sprint("page-", n))
	}
	old, later := p.twoScans(documents...)

	work := harness.NewGroup(t)
	for r, c := range replicas {
		work.Go(func() {
			for n, id := range documents {
				c.store([]amqp091.Publishing{old[id], later[id]}[(n+r)%2])
			}
		})
	}
	work.Wait()

	for _, id := range documents {
		assert.Equal(t, "new", p.value(id), id)
		assert.Equal(t, later[id].Headers[fence.HeaderLeaseID], p.stampOf(id).Origins.All()[0].LeaseID, id)
	}
}
