package proxy

import (
	"context"
	"errors"
	"net/http"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus/promhttp"

	couchclient "github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/api"
	"github.com/starintel/fencerider/proxy/certs"
	"github.com/starintel/fencerider/proxy/condition"
	"github.com/starintel/fencerider/proxy/control"
)

// observeModeWarning is logged and shown in the status while the sidecar runs in observe mode.
const observeModeWarning = "observe mode: every write passes, nothing is protected"

// probeTimeout is the timeout for a readiness check.
const probeTimeout = 3 * time.Second

// checkReadiness runs all readiness checks. It returns their results and whether all of them
// passed.
func (s *Sidecar) checkReadiness(ctx context.Context) ([]control.Check, bool) {
	checks, ready := s.addOwnChecks(s.checkServers(ctx))
	if ready {
		s.wasReady.Store(true)
	}
	return checks, ready
}

// checkServers runs the readiness checks of all upstream servers concurrently.
func (s *Sidecar) checkServers(ctx context.Context) []control.Check {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	out := make([]control.Check, len(s.opts.Checks))
	var wg sync.WaitGroup
	for i, c := range s.opts.Checks {
		wg.Go(func() {
			out[i] = control.Check{Name: c.Name, OK: true, State: "ok"}
			start := time.Now()
			err := c.Probe(ctx)
			if err == nil && (c.Name == "couchdb" || c.Name == "rabbitmq") { // The other clients record their own call times.
				s.opts.Metrics.Calls.Add(c.Name, time.Since(start))
			}
			if err != nil {
				e := leaseclient.AsError(err)
				state := string(e.Code)
				if cause := certs.Cause(err); cause != "" {
					state = "unreachable: " + cause
				} else if e.Code == leaseclient.CodeInternal {
					state = "unreachable"
				}
				for _, cause := range []error{
					leaseclient.ErrReplicas, leaseclient.ErrNoRoom, leaseclient.ErrNoWaitAOF, leaseclient.ErrNoWait,
					leaseclient.ErrNeedsUpgrade, leaseclient.ErrForgotten, leaseclient.ErrRegistryBehind, leaseclient.ErrUnproved, leaseclient.ErrUser,
				} {
					if errors.Is(err, cause) {
						state += ": " + cause.Error()
					}
				}
				out[i] = control.Check{Name: c.Name, State: state, Err: err}
				if c.Remedy != nil && !s.opts.Observe {
					out[i].Remedy = c.Remedy(err)
				}
			} else if err := c.Login.check(ctx); err != nil {
				out[i] = control.Check{Name: c.Name, OK: !c.Login.Required, State: control.LoginRefused, Err: err}
			} else {
				out[i].Err = c.Login.unreachedError()
			}
			if couchclient.IsLockout(out[i].Err) {
				out[i].State = control.LockedOut
			}
		})
	}
	wg.Wait()
	if !errors.Is(ctx.Err(), context.Canceled) {
		s.lastChecks.Store(&out)
	}
	return out
}

// addOwnChecks returns the given server checks followed by the checks of the sidecar's own state.
// It also reports whether all of them passed.
func (s *Sidecar) addOwnChecks(servers []control.Check) ([]control.Check, bool) {
	out := slices.Clone(servers)
	fails := func(c control.Check) bool { return !c.OK }
	if s.fixed != nil {
		state, ok := s.fixed.State()
		// The store is reachable again, but it may have invalidated the lease during the outage,
		// for example in a recovery. The sidecar isn't ready until a renewal has confirmed the
		// lease.
		if ok && !slices.ContainsFunc(servers, fails) && s.fixed.Unconfirmed() {
			state, ok = "waits for the lease store to confirm it", false
		}
		out = append(out, control.Check{Name: control.CheckLease, OK: ok, State: state})
	}
	service := control.Check{Name: control.CheckService, OK: true, State: "active"}
	switch {
	case s.isShuttingDown():
		service = control.Check{Name: control.CheckService, State: condition.StateShuttingDown}
	case s.leases.Passive():
		service = control.Check{Name: control.CheckService, State: condition.StatePassive}
	}
	out = append(out, service)
	if s.opts.Observe {
		// Observe mode doesn't need a lease, the lease store or the registry, so a failure of those
		// checks must not prevent workers from starting.
		for i := range out {
			if slices.Contains([]string{control.CheckLease, "lease_store", "registry"}, out[i].Name) && !out[i].OK {
				out[i].OK, out[i].Err, out[i].State = true, nil, out[i].State+", not needed in observe mode"
			}
		}
		out = append(out, control.Check{Name: "protection", OK: true, State: observeModeWarning})
	}
	return out, !slices.ContainsFunc(out, fails)
}

// adminHandler returns the handler of the admin listener, which serves health probes, metrics and
// the status page.
func (s *Sidecar) adminHandler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /livez", func(w http.ResponseWriter, _ *http.Request) {
		api.Respond(w, http.StatusOK, map[string]string{"status": "alive"})
	})
	probe := func(w http.ResponseWriter, r *http.Request) {
		if dir := r.URL.Query().Get("socket_dir"); dir != "" && dir != filepath.Clean(s.opts.SocketDir) {
			api.Respond(w, http.StatusMisdirectedRequest, map[string]string{"status": "this is another sidecar"})
			return
		}
		checks, ready := s.checkReadiness(r.Context())
		code := http.StatusOK
		if !ready {
			code = http.StatusServiceUnavailable
		}
		api.Respond(w, code, control.Readiness{Ready: ready, Checks: checks})
	}
	mux.HandleFunc("GET /startupz", func(w http.ResponseWriter, r *http.Request) {
		// A sidecar that is waiting for its worker to be restarted also counts as started, even if
		// it has never been ready.
		if s.wasReady.Load() || s.handover.NeedsRestart() {
			api.Respond(w, http.StatusOK, map[string]string{"status": "started"})
			return
		}
		probe(w, r)
	})
	mux.HandleFunc("GET /readyz", probe)
	mux.HandleFunc("GET /worker/livez", s.serveWorkerLiveness)
	mux.HandleFunc("GET /worker/startupz", s.serveWorkerStartup)
	mux.HandleFunc("GET /version", func(w http.ResponseWriter, _ *http.Request) {
		api.Respond(w, http.StatusOK, map[string]string{"version": s.opts.Version})
	})
	mux.HandleFunc("GET /{$}", s.servePage)
	mux.Handle("GET /metrics", promhttp.HandlerFor(s.opts.Metrics.Registry, promhttp.HandlerOpts{MaxRequestsInFlight: 4}))
	return mux
}
