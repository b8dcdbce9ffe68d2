package proxy

import (
	"cmp"
	"context"
	"net"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/leaseclient/retry"
)

// bypassWarningDelay is how long the sidecar waits for its child worker to connect to the AMQP
// listener before it logs a warning.
const bypassWarningDelay = time.Minute

// usageListener wraps a listener and sets the used flag once it has accepted a connection.
type usageListener struct {
	net.Listener
	used *atomic.Bool
}

// Accept implements [net.Listener].
func (l usageListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err == nil {
		l.used.Store(true)
	}
	return c, err
}

// warnIfBypassed logs a warning if the policy expects the child worker to consume jobs, but the
// worker hasn't connected to the sidecar's AMQP listener. This is the only way to notice a worker
// that bypasses the sidecar with a hard-coded broker address.
func (s *Sidecar) warnIfBypassed(ctx context.Context) {
	select {
	case <-s.opts.Child.Started:
	case <-ctx.Done():
		return
	}
	if !retry.Sleep(ctx, bypassWarningDelay) || s.amqpUsed.Load() || !s.opts.Policy().FencesAcks() {
		return
	}
	s.log.Warn("the worker has not connected to the sidecar's AMQP port within a minute of starting; "+
		"make sure that it uses the address in AMQP_URL, because jobs consumed directly from RabbitMQ are not fenced",
		zap.String("sidecar_address", cmp.Or(s.Addr("amqp"), "none, since FENCERIDER_AMQP_URL is not set")))
}
