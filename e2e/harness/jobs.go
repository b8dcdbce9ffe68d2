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

// WithJobs gives the world a queue of jobs, and a policy by which each job gets the lease of its target.
// Results go to the world's queue. more has further keys of the queue's rule.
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

// messageForKey is a persistent message that names its target.
func messageForKey(target string, body []byte) amqp091.Publishing {
	return amqp091.Publishing{Headers: amqp091.Table{"target": target}, DeliveryMode: amqp091.Persistent, Body: body}
}

// QueueJobs publishes a job for each target.
func (w *World) QueueJobs(targets ...string) {
	w.T.Helper()
	for _, target := range targets {
		require.NoError(w.T, w.Channel.Publish("", w.jobQueue(), false, false, messageForKey(target, nil)))
	}
	leasetest.EventuallyIn(w.T, time.Minute, "the jobs are in their queue", func() bool { return w.QueueDepth(w.jobQueue()) == len(targets) })
}

// Job does one job. It calls before, if that is set, before the write, the publish and the acknowledgement.
type Job func(before func(effect []byte) error) error

// JobWorker does whole jobs. It reads the target's document of 1 KiB, counts its member "jobs" up, writes it,
// publishes it with a confirm, and acknowledges the job.
type JobWorker struct {
	// Around runs each job, for a worker that takes locks by itself.
	Around   func(target string, job Job) error
	w        *World
	couch    string
	http     *http.Client
	channels []*amqp091.Channel
}

// JobWorker connects consumers with a prefetch of one to the addresses of CouchDB and RabbitMQ, or of a sidecar.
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

// Work does the n jobs that are in the queue.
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
				return nil //nolint:nilerr // the other consumers have done all jobs, or tell why not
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

// job does one job.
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

// request reads or writes a document. One that is missing is no error for a read.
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

// CountRegistryRequests returns a setting with which a sidecar's requests for entries of the registry are counted.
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

// LongLivedBytes returns the memory of the world's keys that the lease store will still have in five minutes.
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

// WaitForRelease waits until nobody holds the targets.
func (w *World) WaitForRelease(targets ...string) {
	w.T.Helper()
	for _, name := range targets {
		leasetest.EventuallyIn(w.T, time.Minute, name+" is released", func() bool {
			_, err := w.Store.Inspect(w.T.Context(), leaseclient.InspectRequest{Identity: Identity(w.T, name), Deadline: time.Now().Add(time.Minute)})
			return leaseclient.CodeOf(err) == leaseclient.CodeNotFound
		})
	}
}

// LeaseHistory returns the ended leases of a target, the latest first.
func (w *World) LeaseHistory(target string) []leaseclient.Ended {
	w.T.Helper()
	page, err := w.Store.History(w.T.Context(), leaseclient.HistoryRequest{Identity: Identity(w.T, target), Deadline: time.Now().Add(time.Minute)})
	require.NoError(w.T, err)
	return page.Entries
}
