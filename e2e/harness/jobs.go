package harness

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// WithJobs declares a job queue, and sets a policy under which the sidecar acquires the lease on
// each job's key before it delivers the job. Workers publish their results to the world's main
// queue. more lists extra YAML fields for the job queue's rule.
func (w *World) WithJobs(more ...string) {
	w.T.Helper()
	_, err := w.Channel.QueueDeclare(w.jobQueue(), true, false, false, false, nil)
	require.NoError(w.T, err)
	w.T.Cleanup(func() { _, _ = w.Channel.QueueDelete(w.jobQueue(), false, false, false) })
	w.Policy = filepath.Join(w.T.TempDir(), "policy.yaml")
	MustWrite(w.T, w.Policy, fmt.Sprintf(`version: 2
defaults: {tenant_id: tenant, program_id: program, target_namespace: ns, actor_name: actor}
couch:
  rules: [{database: %s, identity: {target_id: "{doc.target}"}}]
rabbit:
  rules: [{exchange: "", routing_key: %s, identity: {target_id: "{header.target}"}}]
  acks: [{queue: %s, identity: {target_id: "{header.target}"}, %s}]
`, w.DB, w.Queue, w.jobQueue(), strings.Join(append(more, "acquire: on_delivery"), ", ")))
}

func (w *World) jobQueue() string { return w.Queue + "-jobs" }

// messageForKey returns a persistent message that carries the given key in its "target" header.
func messageForKey(target string, body []byte) amqp091.Publishing {
	return amqp091.Publishing{Headers: amqp091.Table{"target": target}, DeliveryMode: amqp091.Persistent, Body: body}
}

// QueueJobs publishes one job for each of the given keys, and waits until all the jobs are in the
// job queue.
func (w *World) QueueJobs(targets ...string) {
	w.T.Helper()
	for _, target := range targets {
		require.NoError(w.T, w.Channel.Publish("", w.jobQueue(), false, false, messageForKey(target, nil)))
	}
	leasetest.EventuallyIn(w.T, time.Minute, "the jobs are in their queue", func() bool { return w.QueueDepth(w.jobQueue()) == len(targets) })
}

// Job processes one job. If before isn't nil, it is called three times: before the document write,
// before the publish and before the acknowledgement.
type Job func(before func(effect []byte) error) error

// JobWorker is a queue worker that runs a typical job from start to finish. It reads the 1 KiB
// document of the job's key, increments the "jobs" field, writes the document back, publishes it
// with a publisher confirm, and acknowledges the job.
type JobWorker struct {
	// Around wraps each job. Replace it to model a worker that does its own locking.
	Around   func(target string, job Job) error
	w        *World
	couch    string
	http     *http.Client
	channels []*amqp091.Channel
}

// JobWorker connects a worker with the given number of consumers, each with a prefetch count of 1.
// couch and amqp are the addresses of either the real servers or a sidecar's listeners.
func (w *World) JobWorker(couch, amqp string, consumers int) *JobWorker {
	w.T.Helper()
	k := &JobWorker{
		w: w, couch: couch, http: &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: consumers}},
		Around: func(_ string, job Job) error { return job(nil) },
	}
	conn, err := amqp091.Dial(WithHost(w.WorkerAMQP(), amqp))
	require.NoError(w.T, err)
	w.T.Cleanup(func() {
		k.http.CloseIdleConnections()
		_ = conn.Close()
	})
	for range consumers {
		ch := w.WorkerOn(conn).Channel
		_, err := ch.QueueDeclare(w.jobQueue(), true, false, false, false, nil)
		require.NoError(w.T, err)
		require.NoError(w.T, ch.Qos(1, 0, false))
		k.channels = append(k.channels, ch)
	}
	return k
}

// Work processes the n jobs that are waiting in the job queue, and fails the test if any job fails.
func (k *JobWorker) Work(n int) {
	k.w.T.Helper()
	ctx, finish := context.WithTimeout(k.w.T.Context(), 2*time.Minute)
	defer finish()
	group, ctx := errgroup.WithContext(ctx)
	var done atomic.Int64
	for _, ch := range k.channels {
		group.Go(func() error {
			jobs, err := ch.ConsumeWithContext(ctx, k.w.jobQueue(), "", false, false, false, false, nil)
			if err != nil && ctx.Err() != nil {
				return nil //nolint:nilerr // the other consumers finished all jobs, or report their own error
			}
			for err == nil {
				d, more := <-jobs
				if !more {
					break
				}
				target := fmt.Sprint(d.Headers["target"])
				err = k.Around(target, func(before func([]byte) error) error { return k.job(ctx, ch, d, target, before) })
				if done.Add(1) == int64(n) {
					finish()
				}
			}
			return err
		})
	}
	if err := group.Wait(); err != nil || done.Load() != int64(n) {
		k.w.T.Fatalf("%d of %d jobs: %v", done.Load(), n, err)
	}
}

// job processes the delivery d: it updates the key's document, publishes the result and
// acknowledges d.
func (k *JobWorker) job(ctx context.Context, ch *amqp091.Channel, d amqp091.Delivery, target string, before func([]byte) error) error {
	if before == nil {
		before = func([]byte) error { return nil }
	}
	var doc struct {
		Rev    string `json:"_rev,omitempty"`
		Target string `json:"target"`
		Jobs   int    `json:"jobs"`
		Text   string `json:"text"`
	}
	body, err := k.request(ctx, http.MethodGet, target, nil)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(body, &doc); err != nil {
		return err
	}
	doc.Target, doc.Jobs, doc.Text = target, doc.Jobs+1, strings.Repeat("x", 900)
	if body, err = json.Marshal(doc); err != nil {
		return err
	}
	if err := before(body); err != nil {
		return err
	}
	if _, err := k.request(ctx, http.MethodPut, target, body); err != nil {
		return err
	}
	if err := before(body); err != nil {
		return err
	}
	confirm, err := ch.PublishWithDeferredConfirm("", k.w.Queue, false, false, messageForKey(target, body))
	if err != nil {
		return err
	}
	if ok, _ := confirm.WaitContext(ctx); !ok {
		return fmt.Errorf("the result for %s is not confirmed", target)
	}
	if err := before(nil); err != nil {
		return err
	}
	return d.Ack(false)
}

// request reads or writes a document, and returns the response body. A 404 response to a read isn't
// treated as an error.
func (k *JobWorker) request(ctx context.Context, method, id string, body []byte) ([]byte, error) {
	r, err := http.NewRequestWithContext(ctx, method, "http://"+k.couch+"/"+k.w.DB+"/"+id, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	k.w.SetCredentials(r)
	r.Header.Set("Content-Type", "application/json")
	res, err := k.http.Do(r)
	if err != nil {
		return nil, err
	}
	defer func() { _ = res.Body.Close() }()
	if res.StatusCode > http.StatusCreated && (method != http.MethodGet || res.StatusCode != http.StatusNotFound) {
		return nil, fmt.Errorf("%s %s: %s", method, id, res.Status)
	}
	return io.ReadAll(res.Body)
}

// CountRegistryRequests starts a proxy in front of CouchDB that counts requests for registry
// documents. It returns the setting that points a sidecar at the proxy, and the counter.
func (w *World) CountRegistryRequests() (setting string, requests *atomic.Int64) {
	requests = new(atomic.Int64)
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: w.Couch.Scheme, Host: w.Couch.Host})
	transport := &http.Transport{MaxIdleConnsPerHost: 32}
	proxy.Transport = transport
	front := httptest.NewServer(http.HandlerFunc(func(out http.ResponseWriter, r *http.Request) {
		if strings.Contains(strings.Trim(r.URL.Path, "/"), "/") {
			requests.Add(1)
		}
		proxy.ServeHTTP(out, r)
	}))
	w.T.Cleanup(transport.CloseIdleConnections)
	w.T.Cleanup(front.Close)
	return "FENCERIDER_REGISTRY_URL=" + WithHost(w.Couch, front.Listener.Addr().String()), requests
}

// LongLivedBytes returns the memory used by those of the world's Valkey keys that won't expire
// within five minutes.
func (w *World) LongLivedBytes() int64 {
	w.T.Helper()
	n, err := w.Admin.Do(w.T.Context(), w.Admin.B().Eval().Script(`
local sum = 0
for _, key in ipairs(redis.call('KEYS', ARGV[1])) do
  local left = redis.call('TTL', key)
  if left == -1 or left > 300 then sum = sum + redis.call('MEMORY', 'USAGE', key, 'SAMPLES', 0) end
end
return sum`).Numkeys(0).Arg("{"+w.Namespace+":*").Build()).AsInt64()
	require.NoError(w.T, err)
	return n
}

// WaitForRelease waits until none of the given keys has an active lease.
func (w *World) WaitForRelease(targets ...string) {
	w.T.Helper()
	for _, name := range targets {
		leasetest.EventuallyIn(w.T, time.Minute, name+" is released", func() bool {
			_, err := w.Store.Inspect(w.T.Context(), leaseclient.InspectRequest{Identity: Identity(w.T, name), Deadline: time.Now().Add(time.Minute)})
			return leaseclient.CodeOf(err) == leaseclient.CodeNotFound
		})
	}
}

// LeaseHistory returns the past leases of a key, newest first.
func (w *World) LeaseHistory(target string) []leaseclient.Ended {
	w.T.Helper()
	page, err := w.Store.History(w.T.Context(), leaseclient.HistoryRequest{Identity: Identity(w.T, target), Deadline: time.Now().Add(time.Minute)})
	require.NoError(w.T, err)
	return page.Entries
}
