package release

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest/bubble"
)

const (
	// testTime bounds one test of a release, without the time in which it compiles. An empty build cache would use it up.
	// Beside seven other tests on two cores, that of the page "Production" can take six minutes.
	testTime = 12 * time.Minute
	// compileTime bounds that other time.
	compileTime = 20 * time.Minute
	// compilersVariable names a folder in which testdata/path/go has a file for each compilation that runs.
	compilersVariable = "FENCERIDER_TEST_RELEASED_COMPILERS"
)

// runsTooLong returns true when a test has used testTime up, and false when ctx ends before that.
func runsTooLong(ctx context.Context, compilers string) bool {
	ticks := time.NewTicker(time.Second)
	defer ticks.Stop()
	for used := time.Duration(0); used < testTime; {
		select {
		case <-ctx.Done():
			return false
		case <-ticks.C:
		}
		if running, _ := os.ReadDir(compilers); len(running) == 0 {
			used += time.Second
		}
	}
	return true
}

func TestCompilationDoesNotCountTowardsTheLimitOfATest(t *testing.T) {
	t.Parallel()
	compilers := t.TempDir()
	bubble.Test(t, func(t *testing.T) {
		const compilation = compileTime - time.Second/2
		mark := filepath.Join(compilers, "1")
		harness.MustWrite(t, mark, "")
		time.AfterFunc(compilation, func() { _ = os.Remove(mark) })
		began := time.Now()

		assert.True(t, runsTooLong(t.Context(), compilers))

		assert.InDelta(t, compilation+testTime, time.Since(began), float64(time.Second))
	})
}

func TestStandInForGoMarksEachCompilation(t *testing.T) {
	t.Parallel()
	compilers, lister := t.TempDir(), filepath.Join(t.TempDir(), "go")
	// A child writes the script, since a file that this process has open for writing cannot be run.
	harness.Must(t, exec.Command("sh", "-c", `printf '#!/bin/sh\nls "$%s"' "$1" >"$2"; chmod +x "$2"`, "sh", compilersVariable, lister))

	for arguments, compiles := range map[string]bool{"build .": true, "install .": true, "test -c .": true, "test .": false, "run .": false} {
		cmd := exec.Command("sh", "-c", "e2e/release/testdata/path/go "+arguments)
		cmd.Env = append(cmd.Environ(), "FENCERIDER_TEST_RELEASED_GO="+lister, "FENCERIDER_TEST_RELEASED_SOURCE=/", compilersVariable+"="+compilers)

		assert.Equal(t, compiles, harness.Must(t, cmd) != "", arguments)

		left, err := os.ReadDir(compilers)
		require.NoError(t, err)
		assert.Empty(t, left, arguments)
	}
}
