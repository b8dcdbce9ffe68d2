package clients

import (
	"context"
	"os/exec"
	"testing"
	"time"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestLibraryForNodeWithoutServers(t *testing.T) {
	t.Parallel()
	leasetest.Needs(t, "node", "-v")
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "node", "e2e/testdata/libraries/library_test.js")
	cmd.Env = append(cmd.Environ(), harness.LibraryPaths(t)...)
	harness.Must(t, cmd)
}
