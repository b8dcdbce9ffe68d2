package proxy

import (
	"context"
	"net"
	"net/http"
	"time"

	"github.com/starintel/fencerider/fence/workers"
	"github.com/starintel/fencerider/leaseclient/retry"
)

// halfClosePollInterval is how often the sidecar checks whether a client that has closed its
// sending side is still connected and waiting for the response.
const halfClosePollInterval = 250 * time.Millisecond

// serveHalfClosed keeps a request running when the client has closed only its sending side, as `nc
// -N` does. By default, the HTTP server cancels a request as soon as it reads EOF.
//
// If the client has disconnected completely, serveHalfClosed still cancels the request. An
// abandoned write could otherwise wait in the sidecar, and later be accepted under a different
// job's lease.
func serveHalfClosed(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		conn, _ := r.Context().Value(connKey{}).(net.Conn)
		ctx, cancel := context.WithCancel(context.WithoutCancel(r.Context()))
		defer cancel()
		stop := context.AfterFunc(r.Context(), func() {
			defer cancel()
			for workers.HalfClosed(conn) && retry.Sleep(ctx, halfClosePollInterval) {
				// The loop also stops when the handler returns, because that cancels ctx.
			}
		})
		defer stop()
		next.ServeHTTP(w, r.WithContext(ctx))
	})
}
