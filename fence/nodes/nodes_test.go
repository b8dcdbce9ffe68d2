package nodes

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"
)

func TestDialSkipsSlowNodeAndRetriesItLast(t *testing.T) {
	for other, want := range map[string]string{"works": "works", "dead": "slow"} {
		synctest.Test(t, func(t *testing.T) {
			n, reached := New("slow", other), ""
			n.Connect = func(ctx context.Context, _, node string) (net.Conn, error) {
				switch reached = node; node {
				case "dead":
					return nil, net.ErrClosed
				case "slow":
					select {
					case <-time.After(2 * firstTimeout):
					case <-ctx.Done():
					}
				}
				return new(net.TCPConn), ctx.Err()
			}
			if _, err := n.DialContext(t.Context(), "tcp", ""); err != nil || reached != want {
				t.Errorf("reached %q, %v, want %q", reached, err, want)
			}
		})
	}
}
