package app

import (
	"time"

	"go.uber.org/zap"
)

// exitTimeout is how long a sidecar's parts may take to write their last data, after its leases are released.
const exitTimeout = 20 * time.Second

// closeWithTimeout is [Parts.Close] for a sidecar, which must exit even if a disk or the audit database has stalled.
func (p *Parts) closeWithTimeout() {
	closed := make(chan struct{})
	go func() {
		defer close(closed)
		p.Close()
	}()
	select {
	case <-closed:
	case <-time.After(exitTimeout):
		p.Log.Error("a file or the audit database was not written in time; the last audit events may be missing",
			zap.Duration("timeout", exitTimeout))
	}
}
