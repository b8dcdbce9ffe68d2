//go:build mutate

package mutate

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// cost is the CPU time and the wall time of tests.
type cost struct{ cpu, wall time.Duration }

// testResult is the result of a test binary.
type testResult struct {
	output string
	*os.ProcessState
}

// program is the test binary of a package, with the name of the mutant that it is to choose, if any.
type program struct{ pkg, binary, mutant string }

// run runs some tests, and then kills the servers that they have left. The limit of
// wall time is the binary's own, so that it counts from the binary's start.
func (p program) run(t *testing.T, tests []string, limit cost, flags ...string) testResult {
	// The path of a socket is limited, so t.TempDir is too long.
	dir, err := os.MkdirTemp("", "m") //nolint:usetesting // see above
	require.NoError(t, err, "the temporary folder of a run")
	defer func() { _ = os.RemoveAll(dir) }()
	args := []string{
		fmt.Sprint("--cpu=", int(limit.cpu.Seconds())), "--data=2147483648", p.binary,
		"-test.failfast", "-test.parallel=8", "-test.timeout=" + limit.wall.String(),
		"-test.run=^(" + strings.Join(tests, "|") + ")$", "-test.skip=" + *skippedTests,
	}
	cmd := exec.Command("prlimit", append(args, flags...)...)
	cmd.Dir, cmd.Env = filepath.Join(top, p.pkg), append(os.Environ(), mutantVariable+"="+p.mutant, "TMPDIR="+dir)
	cmd.SysProcAttr, cmd.WaitDelay = &syscall.SysProcAttr{Setpgid: true}, time.Second
	output, err := cmd.CombinedOutput()
	require.NotNil(t, cmd.ProcessState, "start the tests: %v", err)
	_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) // fails if no process is left
	return testResult{string(output), cmd.ProcessState}
}

var (
	exhausted  = regexp.MustCompile(`out of memory|cannot allocate memory|test timed out`)
	failedTest = regexp.MustCompile(`(?m)^--- FAIL: (\w+)`)
)

// exceededLimit reports whether a limit has ended the run before any test failed.
func (r testResult) exceededLimit() bool {
	return r.failed() == nil && (!r.Exited() || exhausted.MatchString(r.output))
}

// failed returns the tests that have reported a failure.
func (r testResult) failed() (tests []string) {
	for _, match := range failedTest.FindAllStringSubmatch(r.output, -1) {
		tests = append(tests, match[1])
	}
	return tests
}
