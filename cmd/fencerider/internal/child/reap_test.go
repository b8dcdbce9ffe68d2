//go:build linux && !portable

package child

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/starintel/fencerider/proxy/api"
)

// setProcRoot makes the tests' /proc another directory.
func setProcRoot(t *testing.T, dir string) {
	t.Helper()
	before := procRoot
	procRoot = dir
	preexistingChildren.Lock()
	preexistingChildren.adopting, preexistingChildren.pids = false, nil
	preexistingChildren.Unlock()
	t.Cleanup(func() { procRoot = before })
}

func TestChildrenAreFound(t *testing.T) {
	cmd := exec.Command("cat")
	in, err := cmd.StdinPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	pids, err := childrenOf(os.Getpid())
	if err != nil || !slices.Contains(pids, cmd.Process.Pid) {
		t.Errorf("%v does not hold %d, error %v", pids, cmd.Process.Pid, err)
	}
	if of, err := childrenOf(cmd.Process.Pid); err != nil || len(of) != 0 {
		t.Errorf("cat has the children %v, error %v", of, err)
	}
	_ = in.Close()
	require.NoError(t, cmd.Wait())
}

func TestWorkerDoesNotStartWithoutProcfs(t *testing.T) {
	mine := t.TempDir()
	require.NoError(t, os.MkdirAll(filepath.Join(mine, "1", "stat"), 0o700))
	for name, dir := range map[string]string{
		"no such directory":     filepath.Join(mine, "nothing"),
		"another's processes":   t.TempDir(),
		"a line that is broken": mine,
	} {
		t.Run(name, func(t *testing.T) {
			setProcRoot(t, dir)
			ran := filepath.Join(t.TempDir(), "ran")
			_, err := start(Options{Args: []string{"touch", ran}, Logger: zap.NewNop()}, api.Lease{LeaseID: "l", Token: 1})
			if err == nil || !strings.Contains(err.Error(), "process tree") {
				t.Errorf("error %v", err)
			}
			if _, err := os.Stat(ran); err == nil {
				t.Error("the worker was started")
			}
			if pids, err := killLeftovers(); err == nil {
				t.Errorf("nothing is said of what cannot be seen: %v", pids)
			}
		})
	}
}
