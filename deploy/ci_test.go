package deploy

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// failCheck runs a script of .ci with a make whose target check fails. It returns the calls of make, and the script's report.
func failCheck(t *testing.T, script string) (calls, report string) {
	t.Helper()
	dir := t.TempDir()
	fake := "#!/bin/sh\necho \"$*\"\n[ \"$1\" != check ]\n"
	require.NoError(t, os.WriteFile(filepath.Join(dir, "make"), []byte(fake), 0o755))
	var said strings.Builder
	cmd := exec.Command(filepath.Join("../.ci", script))
	cmd.Env = []string{"PATH=" + dir + ":" + os.Getenv("PATH"), "SEED=7"}
	cmd.Stderr = &said

	out, err := cmd.Output()
	require.EqualError(t, err, "exit status 1")
	return string(out), said.String()
}

func TestCIStopsAtItsFirstFailure(t *testing.T) {
	calls, report := failCheck(t, "run")

	assert.Equal(t, "test\ncheck\n", calls)
	assert.Contains(t, report, "FAILED in make check")
}

func TestNightlyTestsContinueAfterAFailure(t *testing.T) {
	calls, report := failCheck(t, "night")

	assert.Equal(t, "test SEED=7\ncheck SEED=7\ntest-all SEED=7\ntest-bare SEED=7\n"+
		"test-setup SERVICES=3.13 SEED=7\ntest-setup SERVICES=4.2 SEED=7\ntest-setup WRAPPER=1 SEED=7\n", calls)
	assert.Contains(t, report, "FAILED with SEED=7: make check;")
}
