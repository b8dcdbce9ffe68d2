package proxy

import (
	"net/http"
	"strings"
	"sync"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence/leases"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/api"
	"github.com/starintel/fencerider/proxy/control"
)

// controlHandler serves the control socket: the lease API, and the endpoints that only the
// local worker may use.
func (s *Sidecar) controlHandler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("/v1/status", s.apiStatus)
	quit := sync.OnceFunc(func() { close(s.quit) })
	mux.HandleFunc("POST /quitquitquit", func(w http.ResponseWriter, _ *http.Request) {
		api.Respond(w, http.StatusAccepted, map[string]string{"status": "shutting down"})
		quit()
	})
	mux.HandleFunc("POST /reload", s.apiReload)
	mux.HandleFunc("POST /begin", s.apiBegin)
	if s.opts.Why != nil {
		mux.HandleFunc("POST /why", s.apiWhy)
		mux.HandleFunc("POST /failures", s.apiFailures)
		mux.HandleFunc("POST /sidecars", s.apiSidecars)
	}
	for path, passive := range map[string]bool{"POST /passive": true, "POST /active": false} {
		mux.HandleFunc(path, func(w http.ResponseWriter, _ *http.Request) {
			s.setPassive(passive)
			api.Respond(w, http.StatusOK, map[string]bool{"passive": passive})
		})
	}
	if s.opts.LogLevel != nil {
		mux.HandleFunc("/log-level", func(w http.ResponseWriter, r *http.Request) {
			before := s.opts.LogLevel.Level()
			s.opts.LogLevel.ServeHTTP(w, r)
			if now := s.opts.LogLevel.Level(); now != before {
				s.log.Log(max(now, zap.WarnLevel), "log level changed", zap.Stringer("from", before), zap.Stringer("to", now))
			}
		})
	}
	for pattern, h := range s.opts.Control {
		mux.Handle(pattern, h)
	}
	local := s.api.Local()
	mux.Handle("/", local)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// A worker that shares the sidecar with other workers may use the lease API for its own
		// leases, but not the endpoints that control the sidecar.
		if s.leaseFilter(r.Context()) == nil {
			mux.ServeHTTP(w, r)
			return
		}
		if strings.HasPrefix(r.URL.Path, "/v1/leases/") || r.URL.Path == "/openapi.json" {
			local.ServeHTTP(w, r)
			return
		}
		api.WriteError(w, leaseclient.NewID("corr"), "",
			&leaseclient.Error{Code: leaseclient.CodeAccessDenied, Op: "control",
				Detail: "This endpoint is restricted to root and the Unix user that runs the sidecar"})
	})
}

// setPassive takes the sidecar out of service, or puts it back into service. A passive sidecar
// acquires no new leases and reports that it isn't ready. It continues to hold its existing leases
// and to accept writes under them. Workers are notified so that they can finish their current work.
func (s *Sidecar) setPassive(passive bool) {
	if s.leases.SetPassive(passive) == passive {
		return
	}
	name := control.EventActive
	if passive {
		name = control.EventPassive
	}
	s.log.Info("the sidecar switched between active and passive mode", zap.String("to", name))
	s.hub.publish(newEvent(name))
}

// apiBegin handles POST /begin, which a supervisor sends when it starts a new worker process.
func (s *Sidecar) apiBegin(w http.ResponseWriter, r *http.Request) {
	if s.hasQueueWorker() {
		if !s.queueWorker.Begin(r.Context()) {
			api.WriteError(w, leaseclient.NewID("corr"), "", &leaseclient.Error{Code: leaseclient.CodeUnavailable, Op: "begin", Detail: leases.ShuttingDown})
			return
		}
		api.Respond(w, http.StatusAccepted, map[string]bool{"waits_for_lease": false})
		return
	}
	if s.fixed == nil {
		api.WriteError(w, leaseclient.NewID("corr"), "",
			&leaseclient.Error{Code: leaseclient.CodeInvalid, Op: "begin",
				Detail: "this sidecar has no fixed key and acquires no leases for jobs, so `begin` doesn't apply"})
		return
	}
	api.Respond(w, http.StatusAccepted, map[string]bool{"waits_for_lease": s.handover.Begin()})
}
