package proxy

import (
	"context"
	"errors"
	"net"
	"slices"
	"syscall"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/leaseclient/retry"
)

// The pause after a failed accept grows from acceptBackoffMin to acceptBackoffMax, as in net/http.
const (
	acceptBackoffMin = 5 * time.Millisecond
	acceptBackoffMax = time.Second
)

// resourceErrnos are the errors of accept that end when descriptors or memory are free again.
var resourceErrnos = []syscall.Errno{syscall.EMFILE, syscall.ENFILE, syscall.ENOBUFS, syscall.ENOMEM}

// retryListener outlasts a shortage. Meanwhile new connections wait in the kernel.
type retryListener struct {
	net.Listener
	log    *zap.Logger
	open   context.Context //nolint:containedctx // it lives as long as the listener
	cancel context.CancelFunc
}

func (s *Sidecar) withAcceptRetry(name string, ln net.Listener) net.Listener {
	l := &retryListener{Listener: ln, log: s.log.With(zap.String("listener", name))}
	l.open, l.cancel = context.WithCancel(context.Background())
	return l
}

// Accept implements [net.Listener].
func (l *retryListener) Accept() (net.Conn, error) {
	pauses := retry.Backoff{First: acceptBackoffMin, Max: acceptBackoffMax}
	for {
		c, err := l.Listener.Accept()
		if errno, _ := errors.AsType[syscall.Errno](err); !slices.Contains(resourceErrnos, errno) {
			return c, err
		}
		l.log.Warn("new connections wait until the sidecar can accept them", zap.Error(err))
		if !pauses.Wait(l.open) {
			return nil, net.ErrClosed
		}
	}
}

// Close implements [net.Listener].
func (l *retryListener) Close() error {
	l.cancel()
	return l.Listener.Close()
}
