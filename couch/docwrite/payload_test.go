package docwrite

import (
	"bytes"
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// releasedPayload is how released versions read the header of an effect. They refuse every
// member that they do not know, so nothing may be added to it.
type releasedPayload struct {
	Version     int    `json:"v"`
	Database    string `json:"db"`
	ID          string `json:"id"`
	Rev         string `json:"rev,omitempty"`
	Member      string `json:"member"`
	Shared      bool   `json:"shared,omitempty"`
	StampedOnly bool   `json:"stamped_only,omitempty"`
	From        string `json:"from,omitempty"`
}

func TestEarlierReleasesReadThePayload(t *testing.T) {
	e := Payload{Version: 1, Database: "d", ID: "i", Rev: "1-a", StampPath: "fence", Shared: true, StampedOnly: true, FormerLock: "lock", Doc: []byte(`{"a":1}`)}
	b, err := e.Encode()
	require.NoError(t, err)
	head, doc, _ := bytes.Cut(b, []byte{'\n'})
	dec := json.NewDecoder(bytes.NewReader(head))
	dec.DisallowUnknownFields()
	var got releasedPayload
	require.NoError(t, dec.Decode(&got))
	want := (releasedPayload{1, "d", "i", "1-a", "fence", true, true, "lock"})
	assert.Equal(t, want, got, "%s", doc)
	assert.Equal(t, `{"a":1}`, string(doc), "%+v", got)
}

func TestPayloadOfAnEarlierReleaseIsRead(t *testing.T) {
	e, err := DecodePayload([]byte(`{"v":1,"db":"d","id":"i","rev":"2-b","member":"fence"}` + "\n" + `{"a":1}`))
	if assert.NoError(t, err) {
		assert.Equal(t, "d", e.Database, "%+v", e)
		assert.Equal(t, "i", e.ID, "%+v", e)
		assert.Equal(t, "2-b", e.Rev, "%+v", e)
		assert.Equal(t, `{"a":1}`, string(e.Doc), "%+v", e)
	}
}

func FuzzDecodePayload(f *testing.F) {
	b, err := Payload{Version: 1, Database: "d", ID: "i", Rev: "1-a", StampPath: "fence", Doc: []byte("{}")}.Encode()
	require.NoError(f, err)
	f.Add(b)
	f.Fuzz(func(t *testing.T, b []byte) {
		e, err := DecodePayload(b)
		if err != nil {
			return
		}
		c, err := e.Encode()
		require.NoError(t, err)
		d, err := DecodePayload(c)
		require.NoError(t, err)
		require.Equal(t, string(e.Doc), string(d.Doc), "%+v", d)
		require.Equal(t, e.ID, d.ID, "%+v", d)
	})
}
