package valkeystore

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// No handshake is answered, and none times out, before the call has returned.
func TestDeadlineEndsACallWhoseConnectionOpens(t *testing.T) {
	t.Parallel()
	n := startServer(t)
	direct := openStore(t, n.url())
	initStore(t, direct, 1)
	for _, connected := range []bool{false, true} {
		link := leasetest.NewLink(t, n.addr())
		s := openStore(t, "valkey://"+link.Addr(), func(o *Options) {
			o.Namespace, o.DialTimeout, o.CallTimeout = direct.opts.Namespace, time.Hour, time.Hour
		})
		if connected {
			require.NoError(t, s.Ready(t.Context()))
		}
		release := link.HoldReplies()
		watchdog := time.AfterFunc(30*time.Second, release)
		r := acquireRequest(testIdentity("x"), "one")
		r.Deadline = time.Now().Add(200 * time.Millisecond)
		_, err := s.Acquire(t.Context(), r)
		if !watchdog.Stop() {
			t.Fatal("the call has waited for the handshake")
		}
		release()
		wantCode(t, err, leaseclient.CodeDeadlineExceeded)
	}
}
