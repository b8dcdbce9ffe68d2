package manual

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

// TestExampleOfOwnLeases runs the example worker that acquires its leases itself. Four workers
// behind two sidecars share two targets, and every worker must count in both.
// The test runs alone, since a worker waits only 10 s for the three others.
func TestExampleOfOwnLeases(t *testing.T) {
	w := harness.NewWorld(t)
	const sidecars, each = 2, 2
	var workers []*exec.Cmd
	var outputs []*harness.Output
	for range sidecars {
		s := w.Start("guarded")
		s.WaitReady()
		for range each {
			out := &harness.Output{}
			cmd := exec.Command(harness.Python, harness.ExampleFile(t, "own_leases.py"), "t0", "t1")
			cmd.Env = append(os.Environ(), "FENCERIDER_CONTROL_SOCKET="+filepath.Join(s.Dir, "s", "control.sock"), "WORKER_DATABASE="+w.DB)
			cmd.Env = slices.Concat(cmd.Env, s.WorkerEnv(), harness.LibraryPaths(t))
			cmd.Stdout, cmd.Stderr = out, out
			workers, outputs = append(workers, cmd), append(outputs, out)
		}
	}
	for _, cmd := range workers {
		require.NoError(t, cmd.Start())
		t.Cleanup(func() { _ = cmd.Process.Kill() })
	}
	for i, cmd := range workers {
		if err := cmd.Wait(); err != nil {
			t.Errorf("worker %d: %v\n%s", i, err, outputs[i])
		}
	}
	for _, target := range []string{"t0", "t1"} {
		a := w.Direct(http.MethodGet, "/"+target, "", http.StatusOK)
		doc := a.JSON()
		if rev, _ := doc["_rev"].(string); doc["count"] != float64(sidecars*each) || !strings.HasPrefix(rev, fmt.Sprintf("%d-", sidecars*each)) {
			t.Errorf("%s was not written once by each worker: %v", target, doc)
		}
		if n := harness.StampToken(a); n != sidecars*each {
			t.Errorf("%s has the fencing token %d after %d leases", target, n, sidecars*each)
		}
	}
}
