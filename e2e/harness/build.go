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

// builds maps the builds that tests run to flags of go build. "guarded" has fail points, "open"
// also has its gate switched off, and "plain" is the shipped build. "portable" has the code of macOS in
// place of that of Linux, and "static" needs no C library. Every other name of a build is that of a release.
var builds = map[string][]string{
	"guarded":  {"-race", "-tags", "failpoint"},
	"open":     {"-race", "-tags", "failpoint,gateoff"},
	"plain":    nil,
	"portable": {"-tags", "portable"},
	"quick":    {"-tags", "failpoint"},
	"static":   nil,
}

// oneBuildVariable is set by `make test` and `make test-gate`, which compile the project once. The build "quick" then stands in for
// "guarded" and "plain", and no build has the race detector.
const oneBuildVariable = "FENCERIDER_TEST_ONE_BUILD"

// run holds the folder with the binaries of this test run, and which of them are built.
var run struct {
	dir   string
	built sync.Map // name of a build: func() error
}

// Main runs the tests of a package in the top folder of the checkout, so that every package names a file
// by the same path. It returns the exit status.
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
		// The sidecars count their coverage, too. GOCOVERDIR tells them where. go test uses this
		// variable itself, so the tests get the folder by another one.
		_ = os.Setenv("GOCOVERDIR", counters)
	}
	// A process that was built with the race detector waits at its end for reports, for a second. A tenth
	// is enough for one that is under way.
	if os.Getenv("GORACE") == "" {
		_ = os.Setenv("GORACE", "atexit_sleep_ms=100")
	}
	defer func() { _ = os.RemoveAll(dir) }()
	return m.Run()
}

// Binary returns the path of a build. The first test that needs a build compiles it.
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

// SkipUnlessPrepared skips the test in a plain `go test`, which must not start servers, install clients or compile for minutes.
func SkipUnlessPrepared(t testing.TB, what string) {
	t.Helper()
	if !leasetest.SkipsForbidden() {
		leasetest.SkipOrFail(t, what)
	}
}

// makeBinary compiles a build. The binary stays in the project's cache, so Go links it again only
// after a change. Each test run has its own hard link to the file, since another run may replace
// it.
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
	case slices.Contains(flags, "-race") && os.Getenv("CGO_ENABLED") == "0": // as under make bench
		cmd.Env = append(os.Environ(), "CGO_ENABLED=1")
	}
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%w\n%s", err, out)
	}
	if os.Link(cached, path) == nil {
		return nil
	}
	// A hard link is not possible where the cache is on another file system. A file that this process
	// writes stays busy in each child that is forked meanwhile, so another process copies it.
	return exec.Command("cp", cached, path).Run()
}

// Module is the beginning of every import path of the project.
const Module = "github.com/starintel/fencerider/"

// GoPackages lists the packages that other programs may import.
var GoPackages = []string{Module + "leaseclient", Module + "leaseclient/valkeystore", Module + "leaseclient/job"}
