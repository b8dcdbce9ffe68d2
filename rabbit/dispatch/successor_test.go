package dispatch

import (
	"encoding/binary"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/rabbit/wire"
)

func TestCancelWaitsForDeliveriesOnlyIfTheConsumerMayBeSingleActive(t *testing.T) {
	const passive, durable = 1, 2
	singleActive := append(wire.AppendShort(nil, "x-single-active-consumer"), 't', 1)
	for name, c := range map[string]struct {
		queue string
		bits  byte
		table []byte
		waits bool
	}{
		"an ordinary queue":        {"jobs", durable, nil, false},
		"a single active consumer": {"jobs", durable, singleActive, true},
		"a passive declaration":    {"jobs", passive, nil, true},
		"another queue":            {"mails", durable, nil, true},
	} {
		t.Run(name, func(t *testing.T) {
			o := consuming(t, "jobs", consumerPrefetch(1))
			args := append(wire.AppendShort([]byte{0, 0}, c.queue), c.bits)
			args = binary.BigEndian.AppendUint32(args, uint32(len(c.table)))
			o.request(method(wire.QueueDeclare, append(args, c.table...)...))
			o.deliver("a1")

			got, cancels := Of(o.ch).PrepareCancel(cancel(Of(o.ch).consumers.leased[0].tag))

			require.True(t, cancels)
			require.Equal(t, c.waits, got.QuietAt.After(o.rules.Now()))
		})
	}
}
