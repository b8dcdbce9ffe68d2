package harness

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// NumberedJob is the body of a message in these tests.
type NumberedJob struct {
	Target string `json:"target"`
	N      int    `json:"n"`
}

// PublishJobs publishes a job for each target to a queue, without a sidecar.
func PublishJobs(w *World, queue string, targets ...string) {
	w.T.Helper()
	_, err := w.Channel.QueueDeclare(queue, true, false, false, false, nil)
	require.NoError(w.T, err)
	w.T.Cleanup(func() { _, _ = w.Channel.QueueDelete(queue, false, false, false) })
	for n, target := range targets {
		b, err := json.Marshal(NumberedJob{target, n})
		require.NoError(w.T, err)
		err = w.Channel.PublishWithContext(w.T.Context(), "", queue, false, false, amqp091.Publishing{Body: b, DeliveryMode: amqp091.Persistent, Headers: amqp091.Table{"target": target}})
		require.NoError(w.T, err)
	}
}

// DecodeJob decodes the job in a message.
func DecodeJob(t testing.TB, d amqp091.Delivery) NumberedJob {
	t.Helper()
	var j NumberedJob
	require.NoError(t, json.Unmarshal(d.Body, &j))
	return j
}

// ExpectNextJob returns the next delivery, which must have a number.
func ExpectNextJob(w *World, jobs <-chan amqp091.Delivery, n int) amqp091.Delivery {
	w.T.Helper()
	d := AwaitJob(w, jobs)
	if want := fmt.Sprintf(":%d}", n); !strings.HasSuffix(string(d.Body), want) {
		w.T.Fatalf("want job %d, got %s", n, d.Body)
	}
	return d
}

// IncrementCounter does the work of a job: it reads the target's document, thinks, and writes it back with a
// count that is one higher, over whatever revision is stored by then. The count is right only if no
// other worker has the target.
func IncrementCounter(s *Sidecar, j NumberedJob, think time.Duration) (Response, error) {
	read := func() (n int, rev string) {
		var doc struct {
			N   int    `json:"n"`
			Rev string `json:"_rev"`
		}
		if r, err := s.World.Do("http://"+s.Couch, http.MethodGet, "/"+j.Target, ""); err == nil && r.Code == http.StatusOK {
			_ = json.Unmarshal([]byte(r.Body), &doc)
		}
		return doc.N, doc.Rev
	}
	n, _ := read()
	<-time.After(think)
	_, rev := read()
	body := map[string]any{"target": j.Target, "n": n + 1}
	if rev != "" {
		body["_rev"] = rev
	}
	b, err := json.Marshal(body)
	if err != nil {
		return Response{}, err
	}
	return s.Put(j.Target, string(b))
}

// WaitUntilCounterIncrements repeats the write of a job until the store accepts writes.
func WaitUntilCounterIncrements(t *testing.T, s *Sidecar, j NumberedJob) {
	t.Helper()
	leasetest.Eventually(t, "the job writes", func() bool {
		r, err := IncrementCounter(s, j, 0)
		return err == nil && r.Code == http.StatusCreated
	})
}
