package harness

import (
	"strings"

	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// WaitForAlert waits until a sidecar has logged an alert. Each look at its readiness runs its checks.
func WaitForAlert(s *Sidecar, kind string) {
	s.World.T.Helper()
	leasetest.Eventually(s.World.T, "the alert "+kind, func() bool {
		s.Readiness()
		return strings.Contains(s.Logs(), `"alert":"`+kind+`"`)
	})
}

// AlertsOfKind returns how many alerts of a kind a sidecar has raised.
func AlertsOfKind(s *Sidecar, kind string) float64 {
	return s.Metric(`fencerider_alerts_total{kind="` + kind + `"}`)
}
