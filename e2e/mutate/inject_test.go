//go:build mutate

package mutate

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// notAnAssertion matches the output of a test that has crashed or waited in vain.
var notAnAssertion = regexp.MustCompile(`(?m)^(panic|fatal error): |not in time: |not within \S+: `)

// command prepares a program in a folder of the checkout. The flags are in the environment, so they also reach the builds
// of a test.
func command(dir, flags, program string, args ...string) *exec.Cmd {
	cmd := exec.Command(program, args...)
	cmd.Dir = filepath.Join(top, dir)
	cmd.Env = append(cmd.Environ(), "GOFLAGS="+os.Getenv("GOFLAGS")+" "+flags)
	return cmd
}

// build compiles the tests of the bug's package into a folder. The optimizer would take longer than most tests.
func (b bug) build(t *testing.T, dir, flags string) (binary string) {
	t.Helper()
	binary = filepath.Join(dir, "tests")
	out, err := command(".", flags, "go", "test", "-c", "-o", binary, "-vet=off", "-gcflags=-N -l", "-ldflags=-s -w", "./"+b.Package).CombinedOutput()
	require.NoError(t, err, "the tests do not compile:\n%s", out)
	return binary
}

// run runs the bug's test, and wakes the dormant bug that has an id.
func (b bug) run(binary, flags, id string) (output string, passed bool) {
	cmd := command(b.Package, flags, binary, "-test.failfast", "-test.timeout=3m", "-test.run=^"+b.Test+"$")
	cmd.Env = append(cmd.Env, mutantVariable+"="+id)
	out, err := cmd.CombinedOutput()
	return string(out), err == nil
}

func TestBugsAreNoticed(t *testing.T) {
	dormant := newDormantBugs(t)
	withAll := overlay(t, ".", dormant.files)
	// shared has the tests of each package with the dormant bugs. They outlive the subtest that builds them.
	shared, lastingDir := map[string]string{}, t.TempDir
	original := map[string]bool{}
	eachBug(t, func(t *testing.T, b bug) {
		if shared[b.Package] == "" {
			shared[b.Package] = b.build(t, lastingDir(), withAll)
		}
		name, binary, flags := b.Package+"."+b.Test, shared[b.Package], withAll
		if !original[name] {
			if b.OwnBuild {
				binary, flags = b.build(t, t.TempDir(), ""), ""
			}
			if out, passed := b.run(binary, flags, "none"); !passed {
				t.Fatalf("%s fails without the bug:\n%s", name, out)
			}
			original[name] = true
		}
		if b.OwnBuild || !dormant.has[b.id()] {
			flags = overlay(t, ".", map[string]string{b.File: b.source(t)})
			binary = b.build(t, t.TempDir(), flags)
		}
		switch out, passed := b.run(binary, flags, b.id()); {
		case passed:
			t.Errorf("the bug survives %s:\n%s", name, out)
		case !strings.Contains(out, "--- FAIL: Test") || notAnAssertion.MatchString(out):
			t.Errorf("%s fails, but not by an assertion:\n%.3000s", name, out)
		}
	})
}
