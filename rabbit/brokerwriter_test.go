package rabbit

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"testing"
	"time"

	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/session"
)

// Several messages go to the broker in one write. When the time limit of one of them has passed,
// none of them is sent. The position of that message does not matter.
func TestOneLateMessageStopsTheWrite(t *testing.T) {
	t.Parallel()
	const messages = 3
	for late := range messages + 1 { // the last round has no late message
		gate := &fencetest.Gate{}
		broker, sidecar := net.Pipe()
		received := make(chan string, 1)
		go func() {
			b, _ := io.ReadAll(broker)
			received <- string(b)
		}()
		var held []*session.Message
		for i := range messages {
			gate.Bound = time.Minute
			if i == late {
				gate.Bound = -time.Second
			}
			as, err := gate.Begin(context.Background(), fencetest.Ref("x", 1), []leaseclient.Commit{{ID: fmt.Sprint(i)}})
			if err != nil {
				t.Fatal(err)
			}
			held = append(held, &session.Message{Accepted: as[0]})
		}
		err := brokerWrite{frames: []byte("messages"), messages: held}.send(sidecar)
		_ = sidecar.Close()
		got := <-received
		if late < messages && (got != "" || !errors.Is(err, errLate)) {
			t.Errorf("message %d is late: sent %q, connection ended with %v", late, got, err)
		}
		if late == messages && (got != "messages" || err != nil) {
			t.Errorf("no message is late: sent %q, connection ended with %v", got, err)
		}
	}
}
