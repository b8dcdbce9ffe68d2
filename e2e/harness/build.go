package harness

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"github.com/gofrs/flock"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// builds maps the name of each variant of the fencerider binary to its go build flags. A name that
// isn't in this map refers to a past release.
//
//   - "guarded" has failpoints and the race detector.
//   - "open" is like "guarded", but with fencing disabled, so that it accepts every write.
//   - "plain" is the build that we ship.
//   - "portable" uses the macOS code paths instead of the Linux ones.
//   - "quick" has failpoints, but no race detector.
//   - "static" is built without cgo, so it needs no C library.
var builds = map[string][]string{
	"guarded":  {"-race", "-tags", "failpoint"},
	"open":     {"-race", "-tags", "failpoint,gateoff"},
	"plain":    nil,
	"portable": {"-tags", "portable"},
	"quick":    {"-tags", "failpoint"},
	"static":   nil,
}

// oneBuildVariable is the environment variable that `make test` and `make test-gate` set so that
// the project is compiled only once. When it is set, the "quick" build replaces the "guarded" and
// "plain" builds, and no build uses the race detector.
const oneBuildVariable = "FENCERIDER_TEST_ONE_BUILD"

// run is the state shared by all tests in this process: the directory that holds their binaries,
// and which binaries have been built.
var run struct {
	dir   string
	built sync.Map // maps a build name to a func() error that compiles it once
}

// Main runs a package's tests and returns the exit status. It first changes to the repository root,
// so that all test packages can refer to a file by the same relative path.
func Main(m *testing.M) int {
	for range 2 {
		if _, err := os.Stat("go.mod"); err != nil {
			_ = os.Chdir("..")
		}
	}
	dir, err := os.MkdirTemp("", "fencerider-e2e")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	run.dir = dir
	if counters := os.Getenv("FENCERIDER_TEST_COVERDIR"); counters != "" {
		// Make the sidecar processes write coverage data too, which they do to GOCOVERDIR. go test
		// sets that variable for its own use, so the directory is passed in under a different name.
		_ = os.Setenv("GOCOVERDIR", counters)
	}
	// By default, a binary built with the race detector sleeps for a second at exit to wait for
	// race reports. 100 ms is enough for a report that is already being written.
	if os.Getenv("GORACE") == "" {
		_ = os.Setenv("GORACE", "atexit_sleep_ms=100")
	}
	defer func() { _ = os.RemoveAll(dir) }()
	return m.Run()
}

// Binary returns the path of the fencerider binary for the named build (see [builds]). The binary
// is compiled the first time that a test asks for it.
func Binary(t testing.TB, name string) string {
	t.Helper()
	switch {
	case os.Getenv(oneBuildVariable) != "" && (name == "guarded" || name == "plain"):
		name = "quick"
	case name != "plain":
		SkipUnlessPrepared(t, "the race detector or the history of the repository")
	}
	path := filepath.Join(run.dir, name)
	build, _ := run.built.LoadOrStore(name, sync.OnceValue(func() error { return makeBinary(name, path) }))
	require.NoError(t, build.(func() error)(), "build %s", name)
	return path
}

// SkipUnlessPrepared skips the test under a plain `go test`, which shouldn't start servers, install
// client libraries or spend minutes compiling. The skip message mentions what, which describes the
// test's requirement.
func SkipUnlessPrepared(t testing.TB, what string) {
	t.Helper()
	if !leasetest.SkipsForbidden() {
		leasetest.SkipOrFail(t, what)
	}
}

// makeBinary compiles the named build and makes it available at path. The binary is kept in
// .cache/e2e, so Go relinks it only after a source change. path is a hard link to the cached file,
// because a concurrent test run may replace that file.
func makeBinary(name, path string) error {
	source := "."
	flags, ok := builds[name]
	if !ok {
		source = releaseSource(name)
		if err := checkOut(name, source); err != nil {
			return err
		}
	}
	cache, err := filepath.Abs(".cache/e2e")
	if err != nil {
		return err
	}
	if err := os.MkdirAll(cache, 0o755); err != nil {
		return err
	}
	lock := flock.New(filepath.Join(cache, name+".lock"))
	if err := lock.Lock(); err != nil {
		return err
	}
	defer func() { _ = lock.Close() }()
	cached := filepath.Join(cache, name)
	args := append([]string{"build", "-o", cached, "-ldflags=-s -w", "-race=false"}, flags...)
	if os.Getenv(oneBuildVariable) != "" {
		args = append(args, "-race=false")
	}
	if os.Getenv("FENCERIDER_TEST_COVERDIR") != "" {
		args = append(args, "-cover", "-coverpkg=github.com/starintel/fencerider/...")
	}
	cmd := exec.Command("go", append(args, "./cmd/fencerider")...)
	cmd.Dir = source
	switch {
	case name == "static":
		cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	case slices.Contains(flags, "-race") && os.Getenv("CGO_ENABLED") == "0": // make bench disables cgo, which -race needs
		cmd.Env = append(os.Environ(), "CGO_ENABLED=1")
	}
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%w\n%s", err, out)
	}
	if os.Link(cached, path) == nil {
		return nil
	}
	// Hard-linking fails if the cache is on another file system, so fall back to copying. Use cp
	// rather than copying in this process: a child forked during the copy would inherit the open
	// file, and executing the binary would then fail with "text file busy".
	return exec.Command("cp", cached, path).Run()
}

// Module is the prefix of all the project's import paths.
const Module = "github.com/starintel/fencerider/"

// GoPackages lists the project's public Go packages, which other programs may import.
var GoPackages = []string{Module + "leaseclient", Module + "leaseclient/valkeystore", Module + "leaseclient/job"}
