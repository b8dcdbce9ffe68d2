package clients

import (
	"syscall"
	"testing"

	"github.com/starintel/fencerider/e2e/harness"
)

func TestLibrariesStopAttemptWhenSidecarStalls(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"pika", "Node", "Go"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			x := newFixture(t, harness.InstallLibrary(t, name), libraryScenario{policy: namesLease, settings: []string{"FENCERIDER_TTL_DEFAULT=10s"}})
			x.inTurn = true // the sidecar may keep the message until the stale attempt is over

			x.requireRetryAfter(func() { x.sidecar.Signal(syscall.SIGSTOP) }, func() { x.sidecar.Signal(syscall.SIGCONT) })

			x.checkStores()
		})
	}
}
