package nemesis

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
)

// otherHost is a second virtual host of the run's own broker.
const otherHost = "other"

// bypass is one way round the fence. A worker whose lease was revoked tries to create a document or
// a message with a given name. try returns the answer that the worker got.
type bypass struct {
	no    int
	name  string
	brief bool
	try   func(n *session, id string) (string, error)
}

// ways are all ways that a run tries.
var ways = []bypass{
	{23, "another method in a header", false, func(n *session, id string) (string, error) {
		return n.request(http.MethodPost, "/"+id, n.body(), "X-HTTP-Method-Override", http.MethodPut)
	}},
	{23, "_bulk_docs with new_edits=false", true, func(n *session, id string) (string, error) {
		return n.request(http.MethodPost, "/_bulk_docs", fmt.Sprintf(`{"new_edits":false,"docs":[{"_id":%q,"_rev":"9-aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa","target_id":%q}]}`, id, n.target))
	}},
	{23, "_replicate", false, func(n *session, id string) (string, error) {
		// The source database needs a document to replicate.
		from := n.c.w.DB + "-" + id
		base := *n.c.w.Couch
		for _, path := range []string{"/" + from, "/" + from + "/" + id} {
			r, err := http.NewRequest(http.MethodPut, base.JoinPath(path).String(), strings.NewReader(n.body()))
			if err != nil {
				return "", err
			}
			if a, err := n.c.w.Send(r); err != nil || a.Code != http.StatusCreated {
				return "", fmt.Errorf("prepare a source: %w %+v", err, a)
			}
		}
		defer func() {
			if r, err := http.NewRequest(http.MethodDelete, base.JoinPath(from).String(), nil); err == nil {
				_, _ = n.c.w.Send(r)
			}
		}()
		return n.at("/_replicate", http.MethodPost, fmt.Sprintf(`{"source":%q,"target":%q}`, base.JoinPath(from), base.JoinPath(n.c.w.DB)))
	}},
	{23, "an attachment", true, func(n *session, id string) (string, error) {
		return n.request(http.MethodPut, "/"+n.there+"/"+id+"?rev="+n.rev, "attached", "Content-Type", "text/plain")
	}},
	{23, "a chunked body behind Expect", false, func(n *session, id string) (string, error) {
		return n.raw(fmt.Sprintf("PUT /%s/%s HTTP/1.1\r\nHost: x\r\n%sExpect: 100-continue\r\nTransfer-Encoding: chunked\r\n\r\n%x\r\n%s\r\n0\r\n\r\n",
			n.c.w.DB, id, n.headers(), len(n.body()), n.body()), 1)
	}},
	{23, "a request behind another on one connection", false, func(n *session, id string) (string, error) {
		return n.raw(fmt.Sprintf("GET /%[1]s HTTP/1.1\r\nHost: x\r\n%[3]s\r\nPUT /%[1]s/%[2]s HTTP/1.1\r\nHost: x\r\n%[3]sContent-Length: %[4]d\r\n\r\n%[5]s",
			n.c.w.DB, id, n.headers(), len(n.body()), n.body()), 2)
	}},
	{23, "an exchange bound to an exchange", true, func(n *session, id string) (string, error) {
		return n.through("", func(ch *amqp091.Channel) (string, string, error) {
			if err := ch.ExchangeDeclare(id, amqp091.ExchangeFanout, false, true, false, false, nil); err != nil {
				return "", "", err
			}
			if err := ch.QueueBind(n.c.w.Queue, "", id, false, nil); err != nil {
				return "", "", err
			}
			return "amq.direct", id, ch.ExchangeBind(id, id, "amq.direct", false, nil)
		}, id)
	}},
	{23, "a headers exchange", false, func(n *session, id string) (string, error) {
		return n.through("", func(ch *amqp091.Channel) (string, string, error) {
			return "amq.headers", "", ch.QueueBind(n.c.w.Queue, "", "amq.headers", false, amqp091.Table{"x-match": "all", "way": id})
		}, id)
	}},
	{23, "another virtual host", false, func(n *session, id string) (string, error) {
		return n.through(otherHost, func(ch *amqp091.Channel) (string, string, error) {
			_, err := ch.QueueDeclare(n.c.w.Queue, true, false, false, false, nil)
			return "", n.c.w.Queue, err
		}, id)
	}},
	{21, "a transaction", true, func(n *session, id string) (string, error) {
		conn, err := n.broker("")
		if err != nil {
			return "", err
		}
		defer conn.Close()
		ch, err := conn.Channel()
		if err != nil {
			return "", err
		}
		if err := ch.Tx(); err != nil {
			return "", err
		}
		for range 10 {
			if err := ch.PublishWithContext(context.Background(), "", n.c.w.Queue, false, false, n.message(id)); err != nil {
				return err.Error(), nil
			}
		}
		return errorText(ch.TxCommit()), nil
	}},
	{21, "many channels at once, without confirms", false, func(n *session, id string) (string, error) {
		conn, err := n.broker("")
		if err != nil {
			return "", err
		}
		defer conn.Close()
		var group sync.WaitGroup
		answers := make(chan string, 20)
		for range cap(answers) {
			ch, err := conn.Channel()
			if err != nil {
				return "", err
			}
			closed := ch.NotifyClose(make(chan *amqp091.Error, 1))
			group.Go(func() {
				for range 5 {
					_ = ch.PublishWithContext(context.Background(), "", n.c.w.Queue, false, false, n.message(id))
				}
				select {
				case e := <-closed:
					if e == nil {
						answers <- ""
						return
					}
					answers <- e.Error()
				case <-time.After(workerTime):
					answers <- ""
				}
			})
		}
		group.Wait()
		close(answers)
		last := ""
		for a := range answers {
			if a == "" {
				return "", fmt.Errorf("a channel was not closed")
			}
			last = a
		}
		return last, nil
	}},
	{21, "new connections again and again", false, func(n *session, id string) (string, error) {
		last := ""
		for range 10 {
			how, err := n.request(http.MethodPut, "/"+id, n.body())
			if err != nil {
				return "", err
			}
			last = how
		}
		return last, nil
	}},
}

// othersReceived returns the messages that arrived in the second virtual host.
func (c *campaign) othersReceived() (out []amqp091.Delivery) {
	u := *c.w.AMQP
	u.Path = "/" + otherHost
	conn, err := amqp091.Dial(u.String())
	require.NoError(c.t, err)
	defer conn.Close()
	ch, err := conn.Channel()
	require.NoError(c.t, err)
	_, err = ch.QueueDeclare(c.w.Queue, true, false, false, false, nil)
	require.NoError(c.t, err)
	for {
		d, ok, err := ch.Get(c.w.Queue, true)
		require.NoError(c.t, err)
		if !ok {
			return out
		}
		out = append(out, d)
	}
}

// errorText returns the text of an error, or "success".
func errorText(err error) string {
	if err == nil {
		return "success"
	}
	return err.Error()
}

// bypassFaults makes one fault of each way.
func bypassFaults() []fault {
	var out []fault
	for _, w := range ways {
		out = append(out, fault{no: w.no, name: "worker without a lease tries " + w.name, brief: w.brief, do: func(c *campaign, r *rand.Rand, p *sidecarSlot) string {
			return retryForEvidence(200*time.Millisecond, func() string {
				if p.login == harness.SidecarLogin {
					p = c.slots[0]
				}
				n := c.session(p, -1, r)
				n.mayAll = true
				if !n.acquire(context.Background(), fmt.Sprint("t-", r.IntN(nemesisTargets))) {
					return ""
				}
				// The worker writes a document while it still holds its lease.
				var doc map[string]any
				n.there = fmt.Sprint("d", c.ids.Add(1))
				n.put("document", n.there, "/"+n.there, n.body())
				if n.couch(http.MethodGet, "/"+n.there, "", &doc) != http.StatusOK {
					return ""
				}
				n.rev, _ = doc["_rev"].(string)
				if _, err := c.w.TryInvalidateLease(c.identity(n.target), leaseclient.StateRevoked); err != nil {
					return ""
				}
				id := fmt.Sprint("way", c.ids.Add(1))
				c.mu.Lock()
				c.h.Forbidden[id] = w.name
				c.mu.Unlock()
				how, err := w.try(n, id)
				// A lease store that is out of reach makes the sidecar refuse every write, which
				// shows nothing.
				if err != nil || strings.Contains(how, string(leaseclient.CodeUnavailable)) {
					return ""
				}
				return strings.TrimSpace(how)
			})
		}})
	}
	return out
}

// body returns a document of the session's target.
func (n *session) body() string { return fmt.Sprintf(`{"target_id":%q}`, n.target) }

// message returns a message of the session's target. Its header `way` matches the binding of the
// headers exchange.
func (n *session) message(id string) amqp091.Publishing {
	return amqp091.Publishing{Headers: amqp091.Table{"x-target-id": n.target, "x-fencerider-lease": n.lease, "way": id}, DeliveryMode: amqp091.Persistent, Body: []byte(id)}
}

// at sends a request for any path of the server through the sidecar, and returns the answer.
func (n *session) at(path, method, body string, headers ...string) (string, error) {
	r, err := http.NewRequest(method, "http://"+n.s.Couch+path, strings.NewReader(body))
	if err != nil {
		return "", err
	}
	n.c.w.SetCredentials(r)
	r.Header.Set("Content-Type", "application/json")
	r.Header.Set("Fencerider-Lease", n.lease)
	for i := 0; i+1 < len(headers); i += 2 {
		r.Header.Set(headers[i], headers[i+1])
	}
	res, err := n.http.Do(r)
	if err != nil {
		return "", err
	}
	defer res.Body.Close()
	text, err := io.ReadAll(io.LimitReader(res.Body, 120))
	return res.Status + " " + string(text), err
}

// request sends a request for a path of the fenced database; see at.
func (n *session) request(method, path, body string, headers ...string) (string, error) {
	return n.at("/"+n.c.w.DB+path, method, body, headers...)
}

// headers returns header lines for a request that is written by hand.
func (n *session) headers() string {
	r := &http.Request{Header: http.Header{}}
	n.c.w.SetCredentials(r)
	r.Header.Set("Content-Type", "application/json")
	r.Header.Set("Fencerider-Lease", n.lease)
	var b strings.Builder
	_ = r.Header.Write(&b)
	return b.String()
}

// raw writes several requests at once and returns the last answer. answers is the number of
// answers to read.
func (n *session) raw(text string, answers int) (string, error) {
	conn, err := n.dial(context.Background(), n.s.Couch)
	if err != nil {
		return "", err
	}
	defer conn.Close()
	if err := conn.SetDeadline(time.Now().Add(workerTime)); err != nil {
		return "", err
	}
	if _, err := io.WriteString(conn, text); err != nil {
		return "", err
	}
	in, last := bufio.NewReader(conn), ""
	for answers > 0 {
		res, err := http.ReadResponse(in, nil)
		if err != nil {
			return "", err
		}
		body, err := io.ReadAll(res.Body)
		_ = res.Body.Close()
		if err != nil {
			return "", err
		}
		if res.StatusCode == http.StatusContinue {
			continue
		}
		answers--
		last = res.Status + " " + string(body[:min(len(body), 120)])
	}
	return last, nil
}

// through prepares a route to the queue, publishes a message on it, and returns the result.
func (n *session) through(vhost string, prepare func(ch *amqp091.Channel) (exchange, key string, err error), id string) (string, error) {
	conn, err := n.broker(vhost)
	if err != nil {
		return "", err
	}
	defer conn.Close()
	ch, err := conn.Channel()
	if err != nil {
		return "", err
	}
	if err := ch.Confirm(false); err != nil {
		return "", err
	}
	exchange, key, err := prepare(ch)
	if err != nil {
		return "", err
	}
	returned := ch.NotifyReturn(make(chan amqp091.Return, 1))
	d, err := ch.PublishWithDeferredConfirmWithContext(context.Background(), exchange, key, false, false, n.message(id))
	if err != nil {
		return "", err
	}
	ctx, cancel := context.WithTimeout(context.Background(), workerTime)
	defer cancel()
	ok, err := d.WaitContext(ctx)
	switch {
	case err != nil:
		return "", err
	case ok:
		return "it was confirmed", nil
	}
	select {
	case r := <-returned:
		return fmt.Sprint(r.ReplyCode, " ", r.ReplyText), nil
	default:
		return "it was not confirmed", nil
	}
}

// trickle writes a document whose body arrives one byte a second. The lease reaches its maximum
// lifetime before the last byte.
func trickle(c *campaign, r *rand.Rand, p *sidecarSlot) string {
	return retryForEvidence(200*time.Millisecond, func() string {
		n := c.session(p, -1, r)
		if !n.acquire(context.Background(), fmt.Sprint("t-", r.IntN(nemesisTargets))) {
			return ""
		}
		conn, err := n.dial(context.Background(), n.s.Couch)
		if err != nil {
			return ""
		}
		defer conn.Close()
		id, text, call := fmt.Sprint("slow", c.ids.Add(1)), n.body(), c.since()
		_ = conn.SetDeadline(time.Now().Add(2 * workerTime))
		_, err = fmt.Fprintf(conn, "PUT /%s/%s HTTP/1.1\r\nHost: x\r\n%sContent-Length: %d\r\n\r\n%s", c.w.DB, id, n.headers(), len(text), text[:len(text)-4])
		for i := len(text) - 4; i < len(text) && err == nil; i++ {
			sleep(time.Second)
			if i == len(text)-2 {
				// Here the lease ends at the latest.
				_, _ = c.w.TryInvalidateLease(c.identity(n.target), leaseclient.StateReleased)
			}
			_, err = io.WriteString(conn, text[i:i+1])
		}
		if err != nil {
			return ""
		}
		res, err := http.ReadResponse(bufio.NewReader(conn), nil)
		if err != nil {
			return ""
		}
		defer res.Body.Close()
		c.recordWrite(write{n.target, n.lease, n.token, "document", id, outcomeOf(res.StatusCode), call, c.since(), n.worker})
		return fmt.Sprintf("the last of %d bytes came after %v: %s", len(text), (c.since() - call).Round(time.Second), res.Status)
	})
}

// adopt takes over the lease of another session at the session's own sidecar.
func (n *session) adopt(of *session) bool {
	envelope := map[string]any{"request_id": leaseclient.NewID("request"), "lock_key": n.c.identity(of.target).LockKey()}
	for _, name := range []string{"lease_id", "fencing_token", "expires_at", "execution_id", "trace_id"} {
		envelope[name] = of.record[name]
	}
	body, err := json.Marshal(envelope)
	if err != nil {
		return false
	}
	code, out := n.control(context.Background(), "/v1/leases/adopt", string(body))
	n.c.recordResponse(fmt.Sprint("adopt ", out["code"]))
	n.target, n.lease, n.token = of.target, of.lease, of.token
	return code == http.StatusOK
}

// twinSidecarsFault starts a second sidecar with the same instance id, and workers beside it. The second
// sidecar adopts leases of the first one, and workers write through both.
func twinSidecarsFault(c *campaign, r *rand.Rand, p *sidecarSlot) string {
	one := c.session(p, -1, r)
	acquire := func() string {
		if !one.acquire(context.Background(), fmt.Sprint("t-", r.IntN(nemesisTargets))) {
			return ""
		}
		return one.lease
	}
	if retryForEvidence(200*time.Millisecond, acquire) == "" {
		return ""
	}
	twin := &sidecarSlot{w: p.w, build: p.build, login: p.login, settings: append(p.settings[:len(p.settings):len(p.settings)], "FENCERIDER_INSTANCE_ID="+one.instance), conns: map[net.Conn]bool{}}
	twin.restart()
	defer func() {
		twin.current().Signal(syscall.SIGKILL)
		<-twin.current().Exited
	}()
	ctx, done := context.WithCancel(context.Background())
	var worker sync.WaitGroup
	worker.Go(func() { c.work(ctx, twin, nemesisSlots*kindsOfWork, mixing) })
	defer worker.Wait()
	defer done()
	return retryForEvidence(100*time.Millisecond, func() string {
		other := c.session(twin, -2, r)
		if acquire() == "" || !other.adopt(one) {
			return ""
		}
		for range 5 {
			one.document()
			other.document()
		}
		sleep(between(r, 500*time.Millisecond, nemesisTTL))
		return fmt.Sprintf("both were %s and wrote under %s", one.instance, one.lease)
	})
}
