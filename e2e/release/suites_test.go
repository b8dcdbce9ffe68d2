//go:build released

package release

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

var (
	// withoutBinary matches the folders of e2e that have no test of the binary.
	withoutBinary = regexp.MustCompile(`/e2e/(bench|mutate|sim)$`)
	// aboutSource matches the tests that read or run the source code of their own release, and no binary.
	aboutSource = regexp.MustCompile(`^Test(Main|ContractIndex.*|ArrowsPointOneWay|EveryPackageSays.*|PackagesSay.*|TopLevelIsFixed)$`)
	// unmet matches the tests of deploy/test-needs.txt that this machine cannot run, as a pattern of go test -skip.
	unmet = regexp.MustCompile(cmp.Or(os.Getenv("FENCERIDER_TEST_RELEASED_SKIP"), "^$"))
	// testFunction matches the declaration of a test.
	testFunction = regexp.MustCompile(`(?m)^func (Test\w+)\(`)
)

// suite is the tests of one release.
type suite struct {
	// release is its number, and source its checkout.
	release, source string
	tests           []*oldTest
	// env names the servers of this suite.
	env []string
	// builds has the present binary under each set of build tags, and the compiled tests. testdata/path/go adds a file
	// with the number of the release when a test takes the present binary.
	builds string
	// ownRuns is how often each test runs with the release's own binary, to measure how often it fails. It is zero
	// when the tests judge the present binary.
	ownRuns int
}

// TestSuitesOfReleases is `make test-released`.
func TestSuitesOfReleases(t *testing.T) {
	ctx, stop := signal.NotifyContext(t.Context(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	builds := t.TempDir()
	suites := selectSuites(t, builds)
	fmt.Println("building the sidecar and the tests, and starting servers for each release")
	var wg sync.WaitGroup
	for _, s := range suites[1:] {
		wg.Go(func() { s.startServers(t) })
	}
	var tests []*oldTest
	for _, s := range suites {
		wg.Go(func() { s.compile(ctx, t) })
		tests = append(tests, s.tests...)
	}
	source := "."
	if suites[0].ownRuns > 0 {
		source = suites[0].source
	}
	// The race detector is left out, since `make test-all` has it, and it makes a sidecar several times slower.
	for _, tags := range []string{"none", "failpoint", "failpoint,gateoff", "portable"} {
		build(ctx, t, source, "build", "-ldflags=-s -w", "-tags", tags, "-o", filepath.Join(builds, tags), "./cmd/fencerider")
	}
	if wg.Wait(); t.Failed() {
		return
	}
	runAll(ctx, t, tests)
	for _, s := range suites {
		if s.ownRuns > 0 {
			s.reportRates(t)
		} else {
			s.report(t)
		}
	}
}

// build runs the go command in a folder.
func build(ctx context.Context, t *testing.T, dir string, args ...string) {
	cmd := exec.CommandContext(ctx, "go", args...)
	cmd.Dir = dir
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("go %s in %s: %v\n%s", strings.Join(args, " "), dir, err, out)
	}
}

// selectSuites returns the suites that have a test which the environment selects.
func selectSuites(t *testing.T, builds string) []*suite {
	only := os.Getenv("FENCERIDER_TEST_RELEASED")
	wanted, err := regexp.Compile(os.Getenv("FENCERIDER_TEST_RELEASED_RUN"))
	require.NoError(t, err, "RUN is no regular expression")
	ownRuns, err := strconv.ParseUint(cmp.Or(os.Getenv("FENCERIDER_TEST_RELEASED_OWN"), "0"), 10, 16)
	require.NoError(t, err, "OWN is no number of runs")
	require.False(t, ownRuns > 0 && only == "", "OWN needs a RELEASE")
	commits, err := harness.Commits()
	require.NoError(t, err)
	releases := slices.Sorted(maps.Keys(commits))
	var suites []*suite
	for _, release := range releases {
		if only != "" && only != release && only != commits[release] {
			continue
		}
		s := &suite{
			release: release, source: harness.ReleasedSource(t, commits[release]),
			env: os.Environ(), builds: builds, ownRuns: int(ownRuns),
		}
		if s.list(t, wanted); len(s.tests) > 0 {
			suites = append(suites, s)
		}
	}
	if len(suites) == 0 {
		t.Fatalf("no test matches RELEASE=%s RUN=%s; the releases are %v", only, wanted, releases)
	}
	return suites
}

// list finds the wanted tests of the release.
func (s *suite) list(t *testing.T, wanted *regexp.Regexp) {
	list := exec.Command("go", "list", "-f", `{{range .TestGoFiles}}{{$.Dir}}/{{.}}{{"\n"}}{{end}}`, "./e2e/...")
	list.Dir = s.source
	for line := range strings.Lines(harness.Must(t, list)) {
		file := strings.TrimSpace(line)
		if file == "" || withoutBinary.MatchString(filepath.Dir(file)) {
			continue
		}
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		for _, m := range testFunction.FindAllStringSubmatch(string(text), -1) {
			if !wanted.MatchString(m[1]) || aboutSource.MatchString(m[1]) || unmet.MatchString(m[1]) {
				continue
			}
			for range max(1, s.ownRuns) {
				s.tests = append(s.tests, &oldTest{suite: s, name: m[1], dir: filepath.Dir(file)})
			}
		}
	}
}

// program returns the path of the compiled tests of a folder.
func (s *suite) program(dir string) string {
	return filepath.Join(s.builds, s.release+"-"+filepath.Base(dir)+".test")
}

// compile builds each package that has a wanted test.
func (s *suite) compile(ctx context.Context, t *testing.T) {
	overlay, err := s.presentPackages()
	if err != nil {
		t.Errorf("give %s the present Go packages: %v", s.release, err)
		return
	}
	if s.ownRuns > 0 {
		overlay = ""
	}
	built := make(map[string]bool)
	for _, test := range s.tests {
		if !built[test.dir] {
			built[test.dir] = true
			// The optimizer would take half a minute for each package of tests.
			build(ctx, t, test.dir, "test", "-c", "-overlay", overlay, "-gcflags=-N -l", "-vet=off", "-ldflags=-s -w", "-o", s.program(test.dir))
		}
	}
}

// presentPackages writes an overlay of the build that puts the present leaseclient in the place of the release's own,
// and returns its path. So the tests are programs that were written against the release's Go packages, too.
func (s *suite) presentPackages() (string, error) {
	top, err := filepath.Abs(".")
	if err != nil {
		return "", err
	}
	// A file that only the release has is replaced by nothing.
	replace := make(map[string]string)
	for _, root := range []string{s.source, top} {
		err := fs.WalkDir(os.DirFS(root), "leaseclient", func(path string, d fs.DirEntry, err error) error {
			switch {
			case err != nil:
				return err
			case d.Name() == "leasetest":
				return fs.SkipDir // It is a part of the tests.
			case d.IsDir():
			case root == top:
				replace[filepath.Join(s.source, path)] = filepath.Join(top, path)
			default:
				replace[filepath.Join(s.source, path)] = ""
			}
			return nil
		})
		if err != nil {
			return "", err
		}
	}
	text, err := json.Marshal(struct{ Replace map[string]string }{replace})
	file := filepath.Join(s.builds, s.release+".json")
	return file, cmp.Or(err, os.WriteFile(file, text, 0o600))
}

// startServers starts servers for this suite alone, since some tests count or change what a server has.
func (s *suite) startServers(t *testing.T) {
	dir := filepath.Join(os.TempDir(), s.release)
	t.Cleanup(func() { harness.Must(t, exec.Command("deploy/services.sh", "stop", dir)) })
	if out, err := exec.Command("deploy/services.sh", "start", dir).CombinedOutput(); err != nil {
		t.Errorf("start the servers of %s: %v\n%s", s.release, err, out)
		return
	}
	env, err := exec.Command("bash", "-c", `. "$0" && env -0`, filepath.Join(dir, "env")).Output()
	if err != nil {
		t.Errorf("read the addresses of the servers of %s: %v", s.release, err)
	}
	s.env = strings.Split(strings.TrimSuffix(string(env), "\x00"), "\x00")
}

// report fails for each test that has neither passed nor a correction.
func (s *suite) report(t *testing.T) {
	names := make(map[verdict][]string)
	for _, test := range s.tests {
		names[test.verdict] = append(names[test.verdict], test.name)
	}
	fmt.Printf("%s: of %d tests %d pass, %d expect a corrected result, and %d fail\n",
		s.release, len(s.tests), len(names[passed]), len(names[corrected]), len(names[failed]))
	for _, test := range s.tests {
		for _, why := range test.reruns {
			fmt.Printf("%s: %s ran again: %s\n", s.release, test.name, why)
		}
	}
	if n := len(names[notRun]); n > 0 {
		t.Errorf("%s: %d tests have not run", s.release, n)
	}
	if len(names[failed]) > 0 {
		t.Errorf("%s: repair the product, or name the wrong result in %s. To run these again:\nmake test-released RELEASE=%[1]s RUN='^(%[3]s)$'",
			s.release, correctionsFile, strings.Join(names[failed], "|"))
	}
	if _, err := os.Stat(filepath.Join(s.builds, s.release)); err != nil && len(names[passed]) > 0 {
		t.Errorf("%s: no test has run the present binary", s.release)
	}
}

// reportRates fails for each test that has not always passed with the binary of its own release.
func (s *suite) reportRates(t *testing.T) {
	for runs := range slices.Chunk(s.tests, s.ownRuns) {
		count := make(map[verdict]int)
		for _, run := range runs {
			count[run.verdict]++
		}
		fmt.Printf("%s: %s fails %d of %d runs with its own binary\n",
			s.release, runs[0].name, count[failed], len(runs)-count[notRun])
		if count[passed] < len(runs) {
			t.Fail()
		}
	}
}
