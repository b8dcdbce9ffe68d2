package proxy

import (
	"context"
	"net"
	"net/http"
	"time"

	"github.com/starintel/fencerider/fence/workers"
	"github.com/starintel/fencerider/leaseclient/retry"
)

// halfClosePollInterval is the pause between two checks whether a client that has closed its sending side still waits.
const halfClosePollInterval = 250 * time.Millisecond

// serveHalfClosed lets a request go on while its client has closed only its sending side, as `nc -N` does. The HTTP server
// cancels a request at the end of the input. That stays so for a client that has left: its write could wait in the sidecar,
// and then get the lease of a later job.
func serveHalfClosed(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		conn, _ := r.Context().Value(connKey{}).(net.Conn)
		ctx, cancel := context.WithCancel(context.WithoutCancel(r.Context()))
		defer cancel()
		stop := context.AfterFunc(r.Context(), func() {
			defer cancel()
			for workers.HalfClosed(conn) && retry.Sleep(ctx, halfClosePollInterval) {
				// The handler's return ends this loop, too.
			}
		})
		defer stop()
		next.ServeHTTP(w, r.WithContext(ctx))
	})
}
