package wire

import "testing"

// FuzzRetagged: a delivery keeps everything but its tag and consumer.
func FuzzRetagged(f *testing.F) {
	f.Add([]byte("\x01c\x00\x00\x00\x00\x00\x00\x00\x07\x01\x01e\x01k"), false, uint64(3))
	f.Add([]byte("\x00\x00\x00\x00\x00\x00\x00\x07\x00\x01e\x01k\x00\x00\x00\x09"), true, uint64(1<<40))
	f.Fuzz(func(t *testing.T, args []byte, get bool, tag uint64) {
		m, consumer := BasicDeliver, "another"
		if get {
			m, consumer = BasicGetOK, ""
		}
		frame := Frame(AppendMethod(nil, 1, m, args))
		before, err := ParseDelivery(m, frame.Payload())
		if err != nil {
			return
		}
		want := before
		want.Consumer, want.Tag = consumer, tag
		changed := Frame(AppendRetagged(nil, frame, consumer, tag))
		if got, err := ParseDelivery(m, changed.Payload()); err != nil || got != want {
			t.Errorf("%+v, want %+v: %v", got, want, err)
		}
		if back := AppendRetagged(nil, changed, before.Consumer, before.Tag); string(back) != string(frame) {
			t.Errorf("%q has become %q", frame, back)
		}
	})
}
