package release

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/starintel/fencerider/e2e/harness"
)

// correctionsFile lists the tests of releases that may fail with the present version, the meanings that may differ, and the
// totals of waiting jobs that may be worse.
const correctionsFile = "e2e/release/testdata/corrected.yaml"

// knownFailure describes one way in which a test of some releases fails.
type knownFailure struct {
	Test     string
	Releases []string
	Says     string
}

// correction is one entry of [correctionsFile], which explains the fields.
type correction struct {
	knownFailure `yaml:",inline"`
	Wrong        string
	Hangs        bool
	Meaning      string
	// Package queuesim reads the entries with a total.
	Total string
	UpTo  int `yaml:"up_to"`
}

// corrections reads the list.
func corrections(t *testing.T) []correction { return readYAML[[]correction](t, correctionsFile) }

// readYAML reads a file of testdata, which must have no unknown field.
func readYAML[Content []correction | []flake | lockTable | messageTable | sampleTable](t *testing.T, file string) Content {
	t.Helper()
	text, err := os.ReadFile(file)
	require.NoError(t, err)
	var content Content
	decoder := yaml.NewDecoder(bytes.NewReader(text))
	decoder.KnownFields(true)
	require.NoError(t, decoder.Decode(&content), file)
	return content
}

// appliesTo reports whether the entry is about a test or subtest.
func (c knownFailure) appliesTo(release, test string) bool {
	return (test == c.Test || strings.HasPrefix(test, c.Test+"/")) && slices.Contains(c.Releases, release)
}

// allows reports whether the entry covers the failure of a test with this output.
func (c knownFailure) allows(release, test, output string) bool {
	return c.appliesTo(release, test) && strings.Contains(output, c.Says)
}

// failure is a test or subtest that has not passed, with its own output.
type failure struct{ test, output string }

// failuresOf reads what test2json has printed of one test, whose process has ended with the given error. It also
// returns the whole output. A test that skips itself or never ends has proved nothing, so it is a failure. A test
// that fails only through its subtests or its parent is none.
func failuresOf(test string, events []byte, exit error) (failures []failure, text string) {
	var all strings.Builder
	output, ended := make(map[string]string), false
	for line := range bytes.Lines(events) {
		var e struct{ Action, Test, Output string }
		if json.Unmarshal(line, &e) != nil {
			continue // the last line of a killed process
		}
		all.WriteString(e.Output)
		if !frame.MatchString(e.Output) {
			output[e.Test] += e.Output
		}
		bad := e.Action == "fail" || e.Action == "skip"
		ended = ended || e.Test == test && (bad || e.Action == "pass")
		hasFailedSubtest := slices.ContainsFunc(failures, func(f failure) bool { return strings.HasPrefix(f.test, e.Test+"/") })
		throughSubtests := hasFailedSubtest && withoutLogs(output[e.Test]) == ""
		throughParent := strings.Contains(output[e.Test], "subtest may have called FailNow on a parent test")
		if bad && e.Test != "" && !throughSubtests && !throughParent {
			failures = append(failures, failure{e.Test, output[e.Test]})
		}
	}
	if !ended || exit != nil && len(failures) == 0 {
		failures = append(failures, failure{test, fmt.Sprintf("the process has ended without a result (%v)\n%s", exit, all.String())})
	}
	return failures, all.String()
}

// logsBegin matches the line from which a failed test prints the logs of its sidecars, at its end. The tests of v0.14.0
// print the commands of their terminal there, too, from one line of their source.
var logsBegin = regexp.MustCompile(`(?m)^(.*: log of the sidecar in | *terminal_test\.go:156: )`)

// withoutLogs returns what a test has said before those logs.
func withoutLogs(output string) string { return logsBegin.Split(output, 2)[0] }

// frame matches the lines by which go test names a test and its result.
var frame = regexp.MustCompile(`^\s*(=== [A-Z]+ |--- [A-Z]+: )`)

func TestOnlyATestThatPassesIsNoFailure(t *testing.T) {
	t.Parallel()
	const (
		pass    = `{"Action":"pass","Test":"TestA"}` + "\n"
		fail    = `{"Action":"output","Test":"TestA","Output":"--- FAIL: TestA\n"}` + "\n" + `{"Action":"fail","Test":"TestA"}` + "\n"
		subtest = `{"Action":"output","Test":"TestA/b","Output":"wrong"}` + "\n" + `{"Action":"fail","Test":"TestA/b"}` + "\n"
		logs    = `{"Action":"output","Test":"TestA","Output":"  a.go:1: log of the sidecar in /a:\n  {}"}` + "\n"
		typed   = `{"Action":"output","Test":"TestA","Output":"  terminal_test.go:156: ls\n  a"}` + "\n"
		own     = `{"Action":"output","Test":"TestA","Output":"wrong, too"}` + "\n"
	)
	for name, c := range map[string]struct {
		events string
		exit   error
		want   []string
	}{
		"passes":               {pass, nil, nil},
		"passes and crashes":   {pass, os.ErrProcessDone, []string{"TestA"}},
		"never runs":           {"", nil, []string{"TestA"}},
		"skips":                {`{"Action":"skip","Test":"TestA"}`, nil, []string{"TestA"}},
		"fails in a subtest":   {subtest + logs + fail, os.ErrProcessDone, []string{"TestA/b"}},
		"prints its commands":  {subtest + typed + fail, os.ErrProcessDone, []string{"TestA/b"}},
		"fails itself as well": {subtest + own + fail, os.ErrProcessDone, []string{"TestA/b", "TestA"}},
	} {
		var got []string
		failures, _ := failuresOf("TestA", []byte(c.events), c.exit)
		for _, f := range failures {
			got = append(got, f.test)
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("a test that %s has the failures %v, want %v", name, got, c.want)
		}
	}
}

// checkReleases checks that each release of the entry has its test.
func (c knownFailure) checkReleases(t *testing.T) {
	t.Helper()
	harness.SkipUnlessPrepared(t, "the history of the repository")
	commits, err := harness.ReleaseCommits()
	require.NoError(t, err)
	function, _, _ := strings.Cut(c.Test, "/")
	for _, release := range c.Releases {
		if commits[release] == "" || exec.Command("git", "grep", "-qF", "func "+function+"(", commits[release], "--", "e2e").Run() != nil {
			t.Errorf("%s is no release with the test %s", release, function)
		}
	}
}

func TestCorrectionsNameATestOfAReleaseAndAWrongResult(t *testing.T) {
	t.Parallel()
	for _, c := range corrections(t) {
		if c.Says == "" && !c.Hangs && c.UpTo == 0 || c.Wrong == "" || len(c.Releases) == 0 {
			t.Errorf("the entry of %s needs releases, wrong, and says, hangs or up_to", c.Test+c.Meaning+c.Total)
		}
		if c.Meaning == "" && c.Total == "" {
			c.checkReleases(t)
		}
	}
}

func TestCorrectionAllowsOnlyItsOwnFailure(t *testing.T) {
	t.Parallel()
	c := knownFailure{Test: "TestA", Releases: []string{"v1"}, Says: "got 503"}
	for failure, want := range map[[3]string]bool{
		{"v1", "TestA", "a.go:1: got 503"}: true, {"v1", "TestA/part", "got 503"}: true,
		{"v2", "TestA", "got 503"}: false, {"v1", "TestAB", "got 503"}: false, {"v1", "TestA", "got 500"}: false,
	} {
		if got := c.allows(failure[0], failure[1], failure[2]); got != want {
			t.Errorf("the failure %q is allowed: %v, want %v", failure, got, want)
		}
	}
}
