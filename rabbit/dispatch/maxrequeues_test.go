package dispatch

import (
	"encoding/binary"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/rabbit/wire"
)

// fingerprintWith returns the fingerprint of a job with one header.
func fingerprintWith(t *testing.T, header string, value int64) string {
	t.Helper()
	const onlyHeaders = "\x20\x00"
	table := wire.AppendIntField(nil, header, value)
	properties := append(binary.BigEndian.AppendUint32([]byte(onlyHeaders), uint32(len(table))), table...)
	a := &Arrival{
		Delivery: &Delivery{Decision: policy.Decision{MaxRequeues: 5}},
		frames:   []wire.Frame{nil, wire.Header{Properties: properties}.Append(nil, 1)},
	}
	require.NotEmpty(t, a.Fingerprint())
	return a.Fingerprint()
}

func TestFingerprintIgnoresOnlyTheHeadersOfADelivery(t *testing.T) {
	for _, header := range []string{"x-delivery-count", "x-acquired-count", "x-opt-rabbitmq-sent-time"} {
		assert.Equal(t, fingerprintWith(t, header, 1), fingerprintWith(t, header, 2), header)
	}
	// The time of a message's arrival tells it from another one.
	assert.NotEqual(t, fingerprintWith(t, "timestamp_in_ms", 1), fingerprintWith(t, "timestamp_in_ms", 2))
}
