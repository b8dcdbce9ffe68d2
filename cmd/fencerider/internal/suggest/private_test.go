package suggest

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/observe"
	"github.com/starintel/fencerider/fence/traffic"
)

// suggestWithOtherConsumer returns the suggestion for a worker of one job at a time, whose second channel gets some messages from another queue.
func suggestWithOtherConsumer(t *testing.T, other traffic.Consumer, messages uint64) string {
	t.Helper()
	w := newWorker(t, "")
	ch := w.o.Channel()
	ch.RecordConsumer(other, 0)
	for n := range 4 {
		w.play(lines(`consumes jobs 1;job {"order":"%"};write db % {};publish e done {};ack`), fmt.Sprint("order", n))
	}
	for tag := range messages {
		require.NoError(t, ch.Deliver(observe.Delivery{Consumer: other, Tag: tag + 1, Message: traffic.Message{Body: []byte(`{"order":"a"}`)}}))
		ch.Acknowledge(tag+1, false)
	}
	return Policy(w.seen.Samples(), "order")
}

func TestIdleReplyQueueDoesNotWeakenFencing(t *testing.T) {
	for _, other := range []traffic.Consumer{{Queue: "amq.gen-x"}, {Queue: "c0ffee", Temporary: true}, {Queue: "replies", Temporary: true}} {
		text := suggestWithOtherConsumer(t, other, 0)

		assert.Contains(t, text, "lease: in_hand", other.Queue)
		assert.NotContains(t, text, "on_write", other.Queue)
		assert.NotContains(t, text, "c0ffee")
	}
}

func TestIdleDurableQueueMayHaveJobsWhateverItsName(t *testing.T) {
	text := suggestWithOtherConsumer(t, traffic.Consumer{Queue: "callbacks"}, 0)

	assert.NotContains(t, text, "lease: in_hand", "the writes of its jobs would be refused")
}

func TestTemporaryQueueWithJobsGetsNormalRule(t *testing.T) {
	text := suggestWithOtherConsumer(t, traffic.Consumer{Queue: "urgent", Temporary: true}, 2)

	assert.Contains(t, text, `Serialized: queue "urgent"`)
	assert.NotContains(t, text, "lease: in_hand", "two channels take jobs")
}

func TestReportSaysWhenAPrivateQueueWeakensTheFence(t *testing.T) {
	for other, weakens := range map[traffic.Consumer]bool{
		{Queue: "amq.gen-x"}:                              true,
		{Queue: "c0ffee", Temporary: true}:                true,
		{Queue: "amq.gen-x", AutoAck: true}:               false,
		{Queue: "c0ffee", Temporary: true, AutoAck: true}: false,
		{Queue: "replies"}:                                false,
	} {
		for messages := range uint64(2) {
			said := strings.Contains(Report(suggestWithOtherConsumer(t, other, messages)), "Weakly fenced: all fenced writes")
			assert.Equal(t, weakens, said, "%+v with %d messages", other, messages)
		}
	}
}

func TestRuleThatTheReportOffersCoversAPrivateQueue(t *testing.T) {
	text := suggestWithOtherConsumer(t, traffic.Consumer{Queue: "amq.gen-x"}, 1)
	require.True(t, newWorker(t, text).policy.PassesQueueWithoutRule("amq.gen-y"))

	offered := regexp.MustCompile(`\{queue: .*\}`).FindString(strings.ReplaceAll(Report(text), "\n#  ", ""))
	amended := strings.Replace(text, "  acks:\n", "  acks:\n    - "+offered+"\n", 1)

	assert.False(t, newWorker(t, amended).policy.PassesQueueWithoutRule("amq.gen-y"))
}
