//go:build mutate

package mutate

import (
	"fmt"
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

// run runs the bug's test.
func (b bug) run(binary, flags string) (output string, passed bool) {
	out, err := command(b.Package, flags, binary, "-test.failfast", "-test.timeout=3m", "-test.run=^"+b.Test+"$").CombinedOutput()
	return string(out), err == nil
}

// overlay writes the changed file, and returns the flag that puts it into a build.
func (b bug) overlay(t *testing.T) string {
	t.Helper()
	original, err := filepath.Abs(filepath.Join(top, b.File))
	require.NoError(t, err)
	dir := t.TempDir()
	changed, overlay := filepath.Join(dir, "changed"), filepath.Join(dir, "overlay.json")
	for path, text := range map[string]string{changed: b.source(t), overlay: fmt.Sprintf(`{"Replace":{%q:%q}}`, original, changed)} {
		require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	}
	return "-overlay=" + overlay
}

func TestBugsAreNoticed(t *testing.T) {
	// unchanged has the tests of each package without a bug. They outlive the subtest that builds them.
	unchanged, lastingDir := map[string]string{}, t.TempDir
	sound := map[string]bool{}
	eachBug(t, func(t *testing.T, b bug) {
		if unchanged[b.Package] == "" {
			unchanged[b.Package] = b.build(t, lastingDir(), "")
		}
		name := b.Package + "." + b.Test
		if !sound[name] {
			if out, passed := b.run(unchanged[b.Package], ""); !passed {
				t.Fatalf("%s fails without the bug:\n%s", name, out)
			}
			sound[name] = true
		}
		planted := b.overlay(t)
		switch out, passed := b.run(b.build(t, t.TempDir(), planted), planted); {
		case passed:
			t.Errorf("the bug survives %s:\n%s", name, out)
		case !strings.Contains(out, "--- FAIL: Test") || notAnAssertion.MatchString(out):
			t.Errorf("%s fails, but not by an assertion:\n%.3000s", name, out)
		}
	})
}
