package app

import (
	"net/http"
	"path/filepath"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence/atomicfile"
	"github.com/starintel/fencerider/fence/observe"
	"github.com/starintel/fencerider/fence/traffic"
	"github.com/starintel/fencerider/proxy/api"
	"github.com/starintel/fencerider/proxy/control"
)

// SuggestionFile is a file in the socket directory. A sidecar in observe mode writes its suggested policy there when it exits.
const SuggestionFile = "suggested-policy.yaml"

// openObserver returns the observer of a sidecar in observe mode, and nil for any other sidecar.
func (s *sidecar) openObserver() *observe.Observer {
	if !s.opts.Observe {
		return nil
	}
	seen := traffic.NewRecorder(traffic.Options{Policy: s.Policy(), Identity: s.identity, LendPrefetch: s.LendPrefetch})
	s.opts.Control["GET "+control.SuggestionPath] = func(w http.ResponseWriter, _ *http.Request) {
		api.Respond(w, http.StatusOK, control.Suggestion{Policy: seen.Suggest()})
	}
	s.onClose(func() {
		if err := atomicfile.Write(filepath.Join(s.SocketDir, SuggestionFile), []byte(seen.Suggest())); err != nil {
			s.lines.Warn("the suggested policy was not saved", zap.Error(err))
		}
	})
	return observe.New(observe.Options{
		Leases: s.opts.Leases, Policy: s.Policy, Traffic: seen, Hold: s.hold(), Now: time.Now, Logger: s.lines,
	})
}
