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
	p := harness.NewPipeline(t)
	c := p.StartStoringWorker()
	old, later := p.TwoScans("late")
	c.StoreResults(later["late"])
	bulk := func(docs ...string) (codes []string) {
		a, err := c.Request(http.MethodPost, "/_bulk_docs", `{"docs":[`+strings.Join(docs, ",")+`]}`)
		require.NoError(t, err)
		require.Equal(t, http.StatusCreated, a.Code, a.Body)
		var rows []struct{ Code string }
		require.NoError(t, json.Unmarshal([]byte(a.Body), &rows))
		for _, row := range rows {
			codes = append(codes, row.Code)
		}
		return codes
	}

	c.Take(old["late"])
	late := c.Revised(old["late"].Body)

	assert.Equal(t, []string{"superseded", ""}, bulk(late, `{"_id":"detail","key":"late","value":"old"}`))
	assert.Equal(t, []string{"superseded"}, bulk(late))
	assert.Equal(t, []string{"superseded"}, bulk(c.Revised([]byte(`{"_id":"late","_deleted":true}`))))
	assert.Equal(t, "new", p.Value("late"))
	assert.Len(t, p.StampOf("detail").Origins.All(), 1, "a row records its origin")
}

func TestCopyRequestIsOrderedByItsDestination(t *testing.T) {
	t.Parallel()
	p := harness.NewPipeline(t)
	c := p.StartStoringWorker()
	old, later := p.TwoScans("source")
	c.StoreResults(later["source"])
	copyTo := func(destination string) func() string {
		if rev := c.Revision(destination); rev != "" {
			destination += "?rev=" + rev
		}
		return func() string { return c.Outcome("COPY", "/source", "", "Destination", destination) }
	}

	assert.Equal(t, "stored", copyTo("plain")())
	assert.Empty(t, p.StampOf("plain").Origins.All(), "the origins of the source are not copied")

	assert.Equal(t, "stored", c.DuringJob(old["source"], copyTo("twin")))
	assert.Equal(t, "stored", c.DuringJob(later["source"], copyTo("twin")))
	assert.Equal(t, "superseded", c.DuringJob(old["source"], copyTo("twin")))
	assert.Equal(t, p.StampOf("source").Origins, p.StampOf("twin").Origins)
}

func TestStreamedAttachmentKeepsTheOrderOfResults(t *testing.T) {
	t.Parallel()
	p := harness.NewPipeline(t)
	c := p.StartStoringWorker()
	old, later := p.TwoScans("page")
	c.StoreResults(old["page"])
	attach := func() string {
		return c.Outcome(http.MethodPut, "/page/file?rev="+c.Revision("page"), strings.Repeat("x", 2<<20), "Content-Type", "text/plain")
	}

	assert.Equal(t, "stored", c.DuringJob(later["page"], attach))

	assert.Equal(t, "superseded", c.DuringJob(old["page"], attach))
	assert.Equal(t, "superseded", c.StoreResults(old["page"]))
	assert.Contains(t, p.Get("page"), "_attachments")
}

func TestWriteWithLeaseIDHasTheOriginOfThatJob(t *testing.T) {
	t.Parallel()
	p := harness.NewPipeline(t)
	c := p.StartStoringWorker()
	old, later := p.TwoScans("one", "two", "index")
	c.StoreResults(later["index"])
	stale, fresh := c.Take(old["one"]), c.Take(later["two"])
	write := func(job amqp091.Delivery, doc []byte) string {
		return c.WriteDocument(doc, "Fencerider-Lease", job.Headers["x-fencerider-job-lease"].(string))
	}

	assert.Equal(t, "superseded", write(stale, old["index"].Body), "for a target without a job")

	assert.Equal(t, "stored", write(fresh, later["one"].Body), "for the target of the stale job")
	assert.Equal(t, "superseded", write(stale, old["one"].Body), "for its own target")
	assert.Equal(t, "superseded", c.WriteDocument(old["one"].Body), "without a name")

	assert.Equal(t, "new new", p.Value("index")+" "+p.Value("one"))
}

func TestWriteWithoutLeaseIDDuringOutdatedStaleAttemptRaisesAlert(t *testing.T) {
	t.Parallel()
	p := harness.NewPipeline(t)
	c := p.Consume(p.StartSidecar(strings.Replace(harness.StorerPolicy, "with_job", "with_job, lost_job: names_lease", 1)), "-results")
	old, later := p.TwoScans("page")
	c.StoreResults(later["page"])
	c.Take(old["page"])
	require.NoError(t, c.Conn.Close())

	next := p.Consume(c.Sidecar, "-results")
	// The write gets the lease of the stale attempt, and with it that job's origin.
	assert.NotEqual(t, "stored", next.StoreResults(p.Scan("a", "newest", "page")["page"]))

	leasetest.Eventually(t, "the job is over", func() bool { return c.Sidecar.Metric(`fencerider_jobs{state="in_hand"}`) == 0 })
	assert.Equal(t, 1.0, harness.AlertsOfKind(c.Sidecar, "lost_result"))
}

func TestCopyInATransactionKeepsItsOrigin(t *testing.T) {
	t.Parallel()
	p := harness.NewPipeline(t)
	c := p.StartStoringWorker()
	old, later := p.TwoScans("page")
	transacted, err := c.Conn.Channel()
	require.NoError(t, err)
	require.NoError(t, transacted.Tx())

	job := c.Take(old["page"])
	require.NoError(t, transacted.Publish("", p.Queue, false, false, harness.Unchanged(job)))
	require.NoError(t, transacted.TxCommit())
	require.NoError(t, job.Ack(false))

	assert.Equal(t, "stored, superseded", c.StoreResults(later["page"], p.NextMessage()))
}

func TestRelockKeepsTheOrderOfResults(t *testing.T) {
	t.Parallel()
	p := harness.NewPipeline(t)
	before := p.StartStoringWorker()
	old, later := p.TwoScans("page")
	before.StoreResults(later["page"])
	before.Sidecar.Stop()
	formerLock, renamed := p.StampOf("page").LockKey, strings.Replace(harness.StorerPolicy, "actor_name: storer", "actor_name: renamed", 1)

	moved := harness.RelockWith(p.World, []string{p.PolicyFile(renamed)})

	require.Zero(t, moved.Code, moved.Stderr)
	assert.NotEqual(t, formerLock, p.StampOf("page").LockKey)
	assert.Equal(t, "superseded, stored", p.Consume(p.StartSidecar(renamed), "-results").StoreResults(old["page"], later["page"]))
}

func TestReplicasStoreShuffledResultsInOrder(t *testing.T) {
	t.Parallel()
	p := harness.NewPipeline(t)
	replicas := []*harness.PipelineWorker{p.StartStoringWorker(), p.StartStoringWorker()}
	var documents []string
	for n := range 12 {
		documents = append(documents, fmt.Sprint("page-", n))
	}
	old, later := p.TwoScans(documents...)

	work := harness.NewGroup(t)
	for r, c := range replicas {
		work.Go(func() {
			for n, id := range documents {
				c.StoreResults([]amqp091.Publishing{old[id], later[id]}[(n+r)%2])
			}
		})
	}
	work.Wait()

	for _, id := range documents {
		assert.Equal(t, "new", p.Value(id), id)
		assert.Equal(t, later[id].Headers[fence.HeaderLeaseID], p.StampOf(id).Origins.All()[0].LeaseID, id)
	}
}
