package app

import (
	"time"

	"go.uber.org/zap"
)

// exitTimeout is how long an exiting sidecar waits, after releasing its leases, for its components
// to flush their remaining data.
const exitTimeout = 20 * time.Second

// closeWithTimeout calls [Parts.Close] but waits at most exitTimeout, because a sidecar must exit
// even if a disk or the audit database has stalled.
func (p *Parts) closeWithTimeout() {
	closed := make(chan struct{})
	go func() {
		defer close(closed)
		p.Close()
	}()
	select {
	case <-closed:
	case <-time.After(exitTimeout):
		p.Log.Error("timed out writing to a file or the audit database during shutdown; the last audit events may be missing",
			zap.Duration("timeout", exitTimeout))
	}
}
