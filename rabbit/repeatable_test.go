package rabbit

import (
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/session"
	"github.com/starintel/fencerider/rabbit/settle"
)

// TestRepeatableMessagesNameTheirConnection: an entry of the log names the connection of repeatable
// messages, and ends with the last of them. That also holds for the largest transaction that the
// store takes.
func TestRepeatableMessagesNameTheirConnection(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	_, ch := s.transacted()
	for _, n := range []int{1, session.MaxTxMessages} {
		before := len(s.gate.Begun())
		for range n {
			if err := ch.PublishWithContext(t.Context(), "", s.queue, false, false, amqp091.Publishing{
				MessageId: leaseclient.NewID("m"), Headers: amqp091.Table{headerIdempotent: true},
			}); err != nil {
				t.Fatal(err)
			}
		}
		if err := ch.TxCommit(); err != nil {
			t.Fatal(err)
		}
		s.closed()
		var all []leaseclient.Commit
		for _, b := range s.gate.Begun()[before:] {
			if all = append(all, b...); len(b) > session.MaxTxMessages {
				t.Errorf("%d commits were begun together", len(b))
			}
		}
		_, queue, _, ok := settle.DecodeNaming(all[0].Effect)
		if len(all) != n+1 || !ok || !strings.HasPrefix(queue, "fencerider.presence.") {
			t.Errorf("%d commits for %d messages, and the first one names %q", len(all), n, queue)
		}
		if o, _ := s.gate.Outcome(all[0].ID); o != leaseclient.OutcomeCancelled {
			t.Errorf("the entry with the name ended as %s", o)
		}
	}
	if got := len(s.received()); got != 1+session.MaxTxMessages {
		t.Errorf("%d messages have arrived", got)
	}
}
