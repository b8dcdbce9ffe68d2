package e2e

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

func TestJobThatOmitsItsLeaseIDBesideAStaleAttemptIsRetried(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithPolicy("delivery.yaml")
	s := w.Start("guarded")
	s.WaitReady()
	create := func(id string, header http.Header) int {
		r, err := http.NewRequest(http.MethodPut, "http://"+s.Couch+"/"+w.DB+"/"+id, strings.NewReader(`{"target":"x"}`))
		require.NoError(t, err)
		r.Header = header
		w.SetCredentials(r)
		response, err := w.Send(r)
		require.NoError(t, err)
		return response.Code
	}
	leaseOf := func(d amqp091.Delivery) string { return d.Headers["x-fencerider-job-lease"].(string) }

	harness.PublishJobs(w, w.Queue, "x")
	ch, jobs := harness.StartConsumer(s, w.Queue, 1)
	stale := harness.AwaitJob(w, jobs)
	require.Equal(t, http.StatusCreated, create("first", http.Header{"Fencerider-Lease": {leaseOf(stale)}}))
	require.NoError(t, ch.Close())
	_, jobs = harness.StartConsumer(s, w.Queue, 1)
	require.NoError(t, harness.AwaitJob(w, jobs).Ack(false))

	harness.PublishJobs(w, w.Queue, "x")
	forgetful := harness.AwaitJob(w, jobs)
	require.Equal(t, http.StatusForbidden, create("rare", http.Header{}))
	require.NoError(t, forgetful.Ack(false))

	harness.WaitForJobStatus(s, "blocked by a stale attempt")
	_, events := s.DialEvents()
	fmt.Fprintf(events, "{\"ack\":%q}\n", leaseOf(stale))
	retry := harness.AwaitJob(w, jobs)
	require.Equal(t, http.StatusCreated, create("rare", http.Header{}))
	require.NoError(t, retry.Ack(false))

	w.WaitForRelease("x")
	w.Direct(http.MethodGet, "/rare", "", http.StatusOK)
	assert.NotContains(t, s.Logs(), "lost_result")
}
