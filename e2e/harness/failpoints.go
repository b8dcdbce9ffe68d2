package harness

import (
	"os"
	"path/filepath"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// ArmFailpoint makes the sidecar stop at a fail point, once.
func (s *Sidecar) ArmFailpoint(point string) {
	s.World.T.Helper()
	require.NoError(s.World.T, os.WriteFile(filepath.Join(s.FailpointDir, point+".armed"), nil, 0o600))
}

// WaitForFailpoint waits until the sidecar has stopped at the point.
func (s *Sidecar) WaitForFailpoint(point string) {
	s.World.T.Helper()
	leasetest.Eventually(s.World.T, "the sidecar reaches "+point, func() bool {
		_, err := os.Stat(filepath.Join(s.FailpointDir, point+".hit"))
		return err == nil
	})
}

// ReleaseFailpoint lets the sidecar continue from a fail point.
func (s *Sidecar) ReleaseFailpoint(point string) {
	s.World.T.Helper()
	require.NoError(s.World.T, os.WriteFile(filepath.Join(s.FailpointDir, point+".release"), nil, 0o600))
}
