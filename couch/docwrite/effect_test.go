package docwrite

import (
	"bytes"
	"encoding/json"
	"testing"
)

// releasedEffect is how released versions read the header of an effect. They refuse every
// member that they do not know, so nothing may be added to it.
type releasedEffect struct {
	Version     int    `json:"v"`
	Database    string `json:"db"`
	ID          string `json:"id"`
	Rev         string `json:"rev,omitempty"`
	Member      string `json:"member"`
	Shared      bool   `json:"shared,omitempty"`
	StampedOnly bool   `json:"stamped_only,omitempty"`
	From        string `json:"from,omitempty"`
}

func TestReleasedVersionsReadTheEffect(t *testing.T) {
	e := Effect{Version: 1, Database: "d", ID: "i", Rev: "1-a", Member: "fence", Shared: true, StampedOnly: true, From: "lock", Doc: []byte(`{"a":1}`)}
	b, err := e.Encode()
	if err != nil {
		t.Fatal(err)
	}
	head, doc, _ := bytes.Cut(b, []byte{'\n'})
	dec := json.NewDecoder(bytes.NewReader(head))
	dec.DisallowUnknownFields()
	var got releasedEffect
	if err := dec.Decode(&got); err != nil {
		t.Fatal(err)
	}
	if want := (releasedEffect{1, "d", "i", "1-a", "fence", true, true, "lock"}); got != want || string(doc) != `{"a":1}` {
		t.Errorf("%+v %s", got, doc)
	}
}

func TestEffectOfAReleasedVersionIsRead(t *testing.T) {
	e, err := DecodeEffect([]byte(`{"v":1,"db":"d","id":"i","rev":"2-b","member":"fence"}` + "\n" + `{"a":1}`))
	if err != nil || e.Database != "d" || e.ID != "i" || e.Rev != "2-b" || string(e.Doc) != `{"a":1}` {
		t.Errorf("%+v %v", e, err)
	}
}

func FuzzDecodeEffect(f *testing.F) {
	b, err := Effect{Version: 1, Database: "d", ID: "i", Rev: "1-a", Member: "fence", Doc: []byte("{}")}.Encode()
	if err != nil {
		f.Fatal(err)
	}
	f.Add(b)
	f.Fuzz(func(t *testing.T, b []byte) {
		e, err := DecodeEffect(b)
		if err != nil {
			return
		}
		c, err := e.Encode()
		if err != nil {
			t.Fatal(err)
		}
		if d, err := DecodeEffect(c); err != nil || string(d.Doc) != string(e.Doc) || d.ID != e.ID {
			t.Fatalf("%+v %v", d, err)
		}
	})
}
