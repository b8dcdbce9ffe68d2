package proxy

import (
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/control"
)

// FuzzWorkerMessage holds that a line of a worker says exactly one thing, about a well-formed
// lease id, or nothing.
func FuzzWorkerMessage(f *testing.F) {
	for _, s := range []string{`{"ack":"lease_1"}`, `{"alive":"lease_1"}`, `{"bind":"lease_1"}`, `{"ack":"a","bind":"b"}`, `{"alive":""}`, `{"alive":"a b"}`, `{"alive":"a","alive":"b"}`, `{"Alive":"a"}`, `{"begin":"anew"}`, `{"restarts":"worker"}`, `{"restarts":"worker","begin":"anew"}`, `{"failed":{"lease_id":"a","message":"b"}}`, `{"failed":{}}`, `{"failed":{"message_id":"a"},"ack":"a"}`, `{"recovered":"a"}`, `{"stops":{"lease_id":"a","within_ms":7000}}`, `{"stops":{}}`, `{"stops":{"lease_id":"a","within_ms":-1}}`, `{"stops":{"lease_id":"a"},"ack":"a"}`, `{"stops":{"lease_id":"a"},"failed":{"lease_id":"a"}}`, `null`, ``} {
		f.Add([]byte(s))
	}
	f.Fuzz(func(t *testing.T, line []byte) {
		w, ok := parseMessage(line)
		if !ok {
			return
		}
		said := 0
		for _, id := range []string{w.Ack, w.Alive, w.Bind, w.Begin, w.Restarts, w.Recovered} {
			if id == "" {
				continue
			}
			said++
			require.NoError(t, leaseclient.ValidateIdentifier("lease_id", id), "%q", line)
		}
		if w.Failed != nil {
			said++
			require.NotEmpty(t, w.Failed.LeaseID+w.Failed.MessageID, "%q", line)
		}
		if w.Stops != nil {
			said++
			require.NoError(t, leaseclient.ValidateIdentifier("lease_id", w.Stops.LeaseID), "%q", line)
		}
		if said != 1 {
			t.Fatalf("%q says %d things: %+v", line, said, w)
		}
		// The events that answer it can always be written.
		e := newEvent(control.EventRefused)
		e.LeaseID = w.Ack + w.Alive + w.Bind
		if !json.Valid(encodeEvent(e)) {
			t.Fatalf("the event is no JSON: %s", encodeEvent(e))
		}
	})
}
