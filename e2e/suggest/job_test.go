package suggest

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"slices"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/leaseclient"
)

// staleMark is written by the run whose lease is revoked. Every other run writes a mark with the number of its job.
const staleMark = "stale"

// work does a job or a batch.
func (k *worker) work(batch ...amqp091.Delivery) {
	k.busy.RLock()
	defer k.busy.RUnlock()
	if k.ctx.Err() != nil {
		return
	}
	var jobs []job
	var marks []string
	for _, d := range batch {
		j := k.jobOf(d)
		jobs, marks = append(jobs, j), append(marks, k.begin(j, d))
	}
	if k.consuming == earlyAck {
		k.leave(jobs[0])
		_ = batch[0].Ack(false)
		// The reply shows that the sidecar has passed the acknowledgement on.
		_ = batch[0].Acknowledger.(*amqp091.Channel).Qos(1, 0, false)
		k.linger(jobs[0]) // meanwhile the target's next job gets its lease
	}
	if k.consuming == bulkBatches {
		if err := k.storeInBulk(jobs, marks); err != nil {
			k.logf("the batch of job %d: %v", jobs[0].Number, err)
		}
	}
	for i, j := range jobs {
		err := k.store(j, marks[i])
		k.logf("job %d writes %s: %v", j.Number, marks[i], err)
		if k.consuming != earlyAck {
			k.leave(j)
		}
		atOnce := k.batches() && k.acksAtOnce
		if k.consuming != earlyAck && (!atOnce || i == len(jobs)-1) {
			_ = batch[i].Ack(atOnce)
		}
	}
	for i, j := range jobs {
		// The test waits for the revoked run, which its successor can overtake.
		if j != k.revoked[0] || marks[i] == staleMark {
			k.end(j)
		}
	}
}

// begin counts a run, and returns its mark. The first run of the first job of the last phase loses its lease.
func (k *worker) begin(j job, d amqp091.Delivery) (mark string) {
	k.enter(j, d.Headers["x-fencerider-job-lease"] != nil)
	k.checkLeaseOfKind(j, d)
	k.mu.Lock()
	k.runs[j.Number]++
	first := k.runs[j.Number] == 1
	k.mu.Unlock()
	if j != k.revoked[0] || !first {
		return fmt.Sprint("job", j.Number)
	}
	if id, ok := d.Headers["x-fencerider-job-lease"].(string); ok {
		identity := k.w.Inspect(id).Identity
		_, err := k.w.TryInvalidateLease(identity, leaseclient.StateRevoked)
		assert.NoError(k.t, err, "revoke")
		k.mu.Lock()
		k.revokedLease = identity.TargetID
		k.mu.Unlock()
	}
	return staleMark
}

// store makes each write of a job, also after an error.
func (k *worker) store(j job, mark string) (err error) {
	if k.silent || j.OfUser || j.Quiet {
		return nil
	}
	if j.Periodic {
		id, fields := k.document(j)
		return k.update(k.database(j), id, fields, mark)
	}
	if k.call != noCall && mark != staleMark && j.Unseen == "" {
		err = k.callPrices(j, mark)
	}
	if k.consuming != bulkBatches {
		id, fields := k.document(j)
		err = errors.Join(err, k.update(k.database(j), id, fields, mark))
	}
	if k.common != noCommon {
		id, fields := k.commonDocument(j)
		err = errors.Join(err, k.update(k.database(j), id, fields, mark))
	}
	if k.notes {
		err = errors.Join(err, k.update(k.database(j), "handled:"+k.uuid("job", j.Number), object{}, mark))
	}
	if k.event != noEvent {
		err = errors.Join(err, k.publishEvent(j, mark))
	}
	if next, ok := k.next(j); ok && mark != staleMark {
		if refused := k.publish("", k.named(k.queue(next)), k.message(next)); refused != nil {
			k.end(next)
			err = errors.Join(err, refused)
		}
	}
	return err
}

func (k *worker) publishEvent(j job, mark string) error {
	text, target := k.key(j)
	key, body := "order.done", object{"tenant_id": encode("acme")}
	switch {
	case k.event == namelessEvent:
	case k.event == keyedEvent && k.ids != urls:
		key += "." + text
	default:
		body["subject"] = target
	}
	return k.publish(k.named("events"), key, amqp091.Publishing{Type: mark, Body: encode(body)})
}

func (k *worker) publish(exchange, key string, m amqp091.Publishing) error {
	confirm, err := k.out.PublishWithDeferredConfirm(exchange, key, false, false, m)
	if err != nil {
		return err
	}
	if ok, _ := confirm.WaitContext(k.ctx); !ok {
		return fmt.Errorf("the message with the key %s is not confirmed", key)
	}
	return nil
}

// update adds a mark to a document. It starts again after a conflict.
func (k *worker) update(database, id string, fields object, mark string) error {
	path := database + "/" + url.PathEscape(id)
	for {
		status, body, err := k.request(http.MethodGet, path, nil)
		doc, marks := object{}, ""
		if status == http.StatusOK {
			err = errors.Join(json.Unmarshal(body, &doc), json.Unmarshal(doc["marks"], &marks), k.checkFields(doc))
		}
		if err != nil {
			return err
		}
		k.awaitOvertaking(mark)
		maps.Copy(doc, fields)
		doc["marks"] = encode(marks + " " + mark)
		switch status, body, err := k.request(http.MethodPut, path, encode(doc)); {
		case err != nil, status == http.StatusCreated:
			return err
		case status != http.StatusConflict:
			return fmt.Errorf("%s: %d %s", path, status, body)
		}
	}
}

// knownFields are the fields that applications write.
var knownFields = []string{"_id", "_rev", "marks", "tenant_id", "version", "last_job", "customer_id", "order", "position"}

// checkFields returns the error of a typed reader for an unknown field.
func (a *application) checkFields(doc object) error {
	for name := range doc {
		if a.typed && !slices.Contains(knownFields, name) {
			return fmt.Errorf("unknown field %q", name)
		}
	}
	return nil
}

// storeInBulk creates the documents of a batch with one request.
func (k *worker) storeInBulk(jobs []job, marks []string) error {
	var docs []object
	for i, j := range jobs {
		if j.Quiet {
			continue
		}
		id, doc := k.document(j)
		doc["_id"], doc["marks"] = encode(id), encode(marks[i])
		docs = append(docs, doc)
	}
	status, body, err := k.request(http.MethodPost, k.database(jobs[0])+"/_bulk_docs", encode(object{"docs": encode(docs)}))
	type row struct{ Error string }
	var rows []row
	if err == nil && (json.Unmarshal(body, &rows) != nil || slices.ContainsFunc(rows, func(r row) bool { return r.Error != "" })) {
		return fmt.Errorf("%d %s", status, body)
	}
	return err
}

func (k *worker) request(method, path string, body []byte) (status int, response []byte, err error) {
	r, err := http.NewRequestWithContext(k.ctx, method, "http://"+k.couch+"/"+k.w.DB+"-"+path, bytes.NewReader(body))
	if err != nil {
		return 0, nil, err
	}
	k.w.SetCredentials(r)
	r.Header.Set("Content-Type", "application/json")
	res, err := k.http.Do(r)
	if err != nil {
		return 0, nil, err
	}
	defer res.Body.Close()
	response, err = io.ReadAll(res.Body)
	return res.StatusCode, response, err
}
