package fence

import (
	"bytes"
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
)

// slowRegistry knows no lease, and takes its time to register one.
type slowRegistry struct {
	leaseclient.Registry
	takes time.Duration
}

// Register implements [leaseclient.Registry].
func (r slowRegistry) Register(context.Context, leaseclient.Identity, uint64, string, string) error {
	<-time.After(r.takes)
	return nil
}

// Lookup implements [leaseclient.Registry].
func (slowRegistry) Lookup(context.Context, leaseclient.Identity) (leaseclient.Registered, error) {
	return leaseclient.Registered{}, nil
}

// roundTrip is how long an answer takes on a [distantConn].
const roundTrip = 10 * time.Millisecond

// distantConn is a connection to a server that is well, but not on this machine.
type distantConn struct{ net.Conn }

// Write implements [net.Conn]. It delays scripts only: the client library closes a connection in a busy
// loop, during which virtual time stands still.
func (c distantConn) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	if bytes.Contains(p, []byte("EVAL")) {
		<-time.After(roundTrip)
	}
	return n, err
}

// The registration ends at each moment around the deadline of the first request.
func TestFirstWriteIsAcceptedWhenItsRegistrationUsesUpTheBound(t *testing.T) {
	for takes := bound - 5*roundTrip; takes <= bound+roundTrip; takes += roundTrip / 2 {
		synctest.Test(t, func(t *testing.T) {
			b := virtualFixture(t, valkeystore.LatestFormat, bound)
			b.options.Registry, b.options.TrustHistory = slowRegistry{takes: takes}, false
			b.options.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
				c, err := b.link.Dial(ctx, addr)
				return distantConn{c}, err
			}
			b.connect(t)
			c, _ := b.coordinator(t, &recorder{}, time.Hour)
			l := b.acquire(t, "one")
			as, err := c.Begin(t.Context(), l.Ref(), publishes("first"))
			require.NoError(t, err, "with a registration of %v", takes)
			if as[0].Late() || b.open(t, l, "first") != 1 {
				t.Errorf("with a registration of %v, the write cannot be sent or is not in the log", takes)
			}
		})
	}
}
