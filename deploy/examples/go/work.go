package main

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"os"

	"github.com/go-kivik/kivik/v4"
	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/leaseclient/job"
)

// work increments the counter in the document, and publishes the new value.
func (w *worker) work(ctx context.Context) error {
	id, queue, doc := cmp.Or(os.Getenv("WORKER_DOCUMENT"), "target:1"), cmp.Or(os.Getenv("WORKER_QUEUE"), "starintel"), map[string]any{}
	if err := w.db.Get(ctx, id).ScanDoc(&doc); err != nil && kivik.HTTPStatus(err) != http.StatusNotFound {
		return err
	}
	count, _ := doc["count"].(float64)
	doc["count"] = count + 1 // doc still has its _rev, which the update needs
	if _, err := w.db.Put(ctx, id, doc); err != nil {
		return err
	}
	confirm, err := w.ch.PublishWithDeferredConfirm("", queue, false, false, amqp091.Publishing{Headers: job.Headers(ctx, nil), Body: fmt.Appendf(nil, `{"count":%.0f}`, count+1)})
	if err == nil {
		confirm.Wait() // if the sidecar refuses the publish, the next document write reports why
	}
	return err
}
