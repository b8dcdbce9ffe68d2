package settle

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/rabbit/wire"
)

func FuzzDecodePayload(f *testing.F) {
	p := &Message{Raw: []byte{0, 0}, Body: []byte("b")}
	p.Exchange = "e"
	f.Add(EncodePayload("/", p))
	f.Fuzz(func(t *testing.T, b []byte) {
		vhost, p, err := DecodePayload(b)
		if err == nil {
			require.Equal(t, string(b), string(EncodePayload(vhost, p)))
		}
	})
}

func FuzzDecodePresenceEntry(f *testing.F) {
	f.Add(wire.AppendShort(wire.AppendShort(EncodeAck("/", NoPresence, 0, 0), "commit"), "right"))
	f.Fuzz(func(t *testing.T, payload []byte) {
		if !IsAck(payload) {
			return
		}
		if _, _, _, ok := DecodePresenceEntry(payload); !ok {
			return
		}
		longer := wire.AppendShort(wire.AppendShort(slices.Clone(payload), "id"), "r")
		if _, _, unverified, _ := DecodePresenceEntry(longer); unverified["id"] != "r" {
			t.Errorf("a further right is read as %v", unverified)
		}
	})
}
