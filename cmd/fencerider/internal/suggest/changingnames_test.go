package suggest

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence/traffic"
)

func TestQueueWhoseNameMayChangeIsSerializedWithACondition(t *testing.T) {
	for queue, reason := range map[traffic.Consumer]string{
		{Queue: "shop.Anns-Laptop-4711"}:                       "name of the host",
		{Queue: "celery@anns-laptop.local.dq2"}:                "name of the host",
		{Queue: "orders.3f2a9c1e-77b0-4c1d-9e2f-0a1b2c3d4e5f"}: "looks generated",
		{Queue: "orders.worker4711"}:                           "looks generated",
		{Queue: "orders.xkqlp", Temporary: true}:               "auto-delete",
		{Queue: "orders.4711"}:                                 "",
		{Queue: "s3upload.v2.i18n.base64"}:                     "",
		{Queue: "anns-laptops"}:                                "",
	} {
		w := newWorker(t, "")
		w.next.Consumer = queue
		w.RecordConsumer(queue, 1)
		w.play(lines(`job {"order":"%"};write db % {};ack`), "order1")
		seen := w.seen.Samples()
		seen.Host = "anns-laptop.local"

		report := Report(Policy(seen, "order"))

		assert.Contains(t, report, "Serialized: queue")
		assert.Contains(t, report, reason)
		assert.Equal(t, reason != "", strings.Contains(report, "only if its name still matches"), queue.Queue)
	}
}
