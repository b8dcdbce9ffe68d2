package release

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

const (
	// testTime is how long a test of a release may run without passing a subtest.
	// The time in which it compiles does not count, since an empty build cache would use it up.
	// Beside seven other tests on two cores, that of the page "Production" can take six minutes.
	testTime = 12 * time.Minute
	// compileTime is the allowance for compiling. No test runs longer than the sum of both times.
	compileTime = 20 * time.Minute
	// compilersVariable names a folder in which testdata/path/go has a file for each compilation that runs.
	compilersVariable = "FENCERIDER_TEST_RELEASED_COMPILERS"
)

// progress reads the output of test2json, which writes each event at once.
type progress struct {
	// hasPassed is set when a subtest passes.
	hasPassed atomic.Bool
}

func (p *progress) Write(events []byte) (int, error) {
	if bytes.Contains(events, []byte(`"Action":"pass"`)) {
		p.hasPassed.Store(true)
	}
	return len(events), nil
}

// runsTooLong returns true when a test has used testTime up, and false when ctx ends before that.
func runsTooLong(ctx context.Context, compilers string, subtests *progress) bool {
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
		if subtests.hasPassed.Swap(false) {
			used = 0
		}
	}
	return true
}

func TestCompilationDoesNotCountTowardsTheLimitOfATest(t *testing.T) {
	t.Parallel()
	compilers := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		const compilation = compileTime - time.Second/2
		mark := filepath.Join(compilers, "1")
		harness.MustWrite(t, mark, "")
		time.AfterFunc(compilation, func() { _ = os.Remove(mark) })
		began := time.Now()

		assert.True(t, runsTooLong(t.Context(), compilers, new(progress)))

		assert.InDelta(t, compilation+testTime, time.Since(began), float64(time.Second))
	})
}

func TestLimitOfATestCountsFromItsLastPassedSubtest(t *testing.T) {
	t.Parallel()
	const eventTime = testTime - time.Minute/2
	limits := map[string]time.Duration{
		"pass":   eventTime + testTime,
		"fail":   testTime,
		"output": testTime,
	}
	for action, want := range limits {
		compilers := t.TempDir()
		synctest.Test(t, func(t *testing.T) {
			var subtests progress
			time.AfterFunc(eventTime, func() {
				_, _ = fmt.Fprintf(&subtests, `{"Action":%q,"Test":"TestMany/one"}`+"\n", action)
			})
			began := time.Now()

			assert.True(t, runsTooLong(t.Context(), compilers, &subtests))

			assert.InDelta(t, want, time.Since(began), float64(time.Second), action)
		})
	}
}

func TestGoWrapperMarksEachCompilation(t *testing.T) {
	t.Parallel()
	compilers, lister := t.TempDir(), filepath.Join(t.TempDir(), "go")
	// A child writes the script, since a file that this process has open for writing cannot be run.
	harness.MustRun(t, exec.Command("sh", "-c", `printf '#!/bin/sh\nls "$%s"' "$1" >"$2"; chmod +x "$2"`, "sh", compilersVariable, lister))

	for arguments, compiles := range map[string]bool{"build .": true, "install .": true, "test -c .": true, "test .": false, "run .": false} {
		cmd := exec.Command("sh", "-c", "e2e/release/testdata/path/go "+arguments)
		cmd.Env = append(cmd.Environ(), "FENCERIDER_TEST_RELEASED_GO="+lister, "FENCERIDER_TEST_RELEASED_SOURCE=/", compilersVariable+"="+compilers)

		assert.Equal(t, compiles, harness.MustRun(t, cmd) != "", arguments)

		left, err := os.ReadDir(compilers)
		require.NoError(t, err)
		assert.Empty(t, left, arguments)
	}
}
