package harness

import (
	"crypto/sha256"
	"encoding/hex"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

// installing serializes npm installations within this test process.
var installing sync.Mutex

// NpmInstall installs the packages listed in from/package-lock.json into a directory in the user's
// cache, and returns that directory. It also copies the named files there. Later calls with the
// same lock file reuse the installation.
func NpmInstall(t testing.TB, from string, files ...string) string {
	t.Helper()
	SkipUnlessPrepared(t, "packages of npm")
	installing.Lock()
	defer installing.Unlock()
	cache, err := os.UserCacheDir()
	require.NoError(t, err)
	lock, err := os.ReadFile(filepath.Join(from, "package-lock.json"))
	require.NoError(t, err)
	sum := sha256.Sum256(lock)
	dir := filepath.Join(cache, "fencerider-clients", hex.EncodeToString(sum[:8]))
	require.NoError(t, os.MkdirAll(dir, 0o755))
	for _, name := range append(files, "package.json", "package-lock.json") {
		b, err := os.ReadFile(filepath.Join(from, name))
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), b, 0o644))
	}
	done := filepath.Join(dir, "installed")
	if _, err := os.Stat(done); err == nil {
		return dir
	}
	cmd := exec.Command("npm", "ci", "--no-audit", "--no-fund", "--omit=optional")
	cmd.Dir = dir
	MustRun(t, cmd)
	require.NoError(t, os.WriteFile(done, nil, 0o644))
	return dir
}
