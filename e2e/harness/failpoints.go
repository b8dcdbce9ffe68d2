package harness

import (
	"os"
	"path/filepath"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// ArmFailpoint makes the sidecar pause the next time that it reaches the named failpoint.
func (s *Sidecar) ArmFailpoint(point string) {
	s.World.T.Helper()
	require.NoError(s.World.T, os.WriteFile(filepath.Join(s.FailpointDir, point+".armed"), nil, 0o600))
}

// WaitForFailpoint waits until the sidecar has paused at the named failpoint.
func (s *Sidecar) WaitForFailpoint(point string) {
	s.World.T.Helper()
	leasetest.Eventually(s.World.T, "the sidecar reaches "+point, func() bool {
		_, err := os.Stat(filepath.Join(s.FailpointDir, point+".hit"))
		return err == nil
	})
}

// ReleaseFailpoint lets a sidecar that is paused at the named failpoint continue.
func (s *Sidecar) ReleaseFailpoint(point string) {
	s.World.T.Helper()
	require.NoError(s.World.T, os.WriteFile(filepath.Join(s.FailpointDir, point+".release"), nil, 0o600))
}
