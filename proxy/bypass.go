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

// bypassWarningDelay is how long a child may take to connect for AMQP without a warning.
const bypassWarningDelay = time.Minute

// usageListener sets used at its first connection.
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

// warnIfBypassed logs one line if the sidecar's child should take jobs, and does not connect. Nothing else reveals an address in its code.
func (s *Sidecar) warnIfBypassed(ctx context.Context) {
	select {
	case <-s.opts.Child.Started:
	case <-ctx.Done():
		return
	}
	if !retry.Sleep(ctx, bypassWarningDelay) || s.amqpUsed.Load() || !s.opts.Policy().FencesAcks() {
		return
	}
	s.log.Warn("the worker has not connected to the sidecar's AMQP port a minute after its start; "+
		"if it uses another address than AMQP_URL, its jobs are not fenced",
		zap.String("sidecar_address", cmp.Or(s.Addr("amqp"), "none, since FENCERIDER_AMQP_URL is not set")))
}
