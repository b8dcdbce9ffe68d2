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

// The delay after a failed accept backs off from acceptBackoffMin to acceptBackoffMax, as in
// net/http.
const (
	acceptBackoffMin = 5 * time.Millisecond
	acceptBackoffMax = time.Second
)

// resourceErrnos are the accept errors that mean the system is temporarily out of file descriptors
// or memory.
var resourceErrnos = []syscall.Errno{syscall.EMFILE, syscall.ENFILE, syscall.ENOBUFS, syscall.ENOMEM}

// retryListener retries Accept with backoff while the system is out of file descriptors or memory.
// New connections queue in the kernel in the meantime.
type retryListener struct {
	net.Listener
	log    *zap.Logger
	open   context.Context //nolint:containedctx // The context has the same lifetime as the listener.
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
		l.log.Warn("can't accept new connections because file descriptors or memory have run out; retrying", zap.Error(err))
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
