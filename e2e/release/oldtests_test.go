//go:build released

package release

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

const (
	// testsAtOnce is the number of tests that run side by side. Most of them wait for leases to expire.
	testsAtOnce = 8
	// Bounds of the output that is printed of a failure. Its file has all of it.
	shownLines = 6
	shownWidth = 240
)

var (
	// underLoad matches the tests whose workers take what the processors give, and would starve the leases of other tests.
	underLoad = regexp.MustCompile(`Nemesis|UnderLoadAndFaults|TheSameLoad|AuditDetectsViolationsWithoutTheGate|RollingUpdateUnderLoad`)
	// buildsLong matches the tests that build an image, or a binary within a time limit of their own. Beside other tests, that
	// can take too long.
	buildsLong = regexp.MustCompile(`^Test(ComposeFile|SetupScriptFindsABinaryWhereverItIsInstalled)$`)
	// installs matches the tests that install or compile a client into a folder that all releases share.
	installs = regexp.MustCompile(`Nano|PouchDB|ClientAmqplib|WorkerAmqplib|Suggestion|Drakma`)
	// sharesUser matches the tests that create one user of RabbitMQ, and agree on that only within a process.
	sharesUser = regexp.MustCompile(`^TestDeadLettersOf(Celery|Pika)AsPrinted$`)
	// slow matches the tests that are started first, so that the run does not end with them alone.
	slow = regexp.MustCompile(`Amqp091|BrokerInTrouble|ExampleIn|RestartsCost|SurviveStoreRestarts|` +
		`FollowEnds|FollowExitsWithout|FollowStopsAWorkerOnLeaseLoss|WaysATaskEnds|TaskTerminationModes`)
)

// verdict is the result of a test, as the progress shows it.
type verdict string

const (
	notRun    verdict = ""
	passed    verdict = "ok"
	corrected verdict = "corrected"
	failed    verdict = "FAILED"
)

// oldTest is one test of a release. It runs in a process of its own, so that one that hangs or crashes takes no other with it.
type oldTest struct {
	*suite
	name, dir string
	verdict   verdict
	// details is what is shown of a failure.
	details string
	// reruns has the reason for each further run.
	reruns []string
}

// runner runs tests and shows the progress.
type runner struct {
	corrections []correction
	flaky       []flake
	// realGo and test2json are programs, and shim is the folder of the script that stands in for go.
	realGo, test2json, shim string
	began                   time.Time
	done                    atomic.Int32
	total                   int
}

// runAll runs the tests of all releases side by side. Those with long builds follow one by one, and those under
// load release by release.
func runAll(ctx context.Context, t *testing.T, tests []*oldTest) {
	realGo, missing := exec.LookPath("go")
	shim, err := filepath.Abs("e2e/release/testdata/path")
	require.NoError(t, cmp.Or(missing, err, os.RemoveAll(outputDir), os.MkdirAll(outputDir, 0o755)))
	r := &runner{
		realGo: realGo, shim: shim, began: time.Now(), total: len(tests),
		test2json: strings.TrimSpace(harness.MustRun(t, exec.Command("go", "tool", "-n", "test2json"))),
	}
	if tests[0].ownRuns == 0 {
		r.corrections, r.flaky = corrections(t), flakes(t)
	}
	var inTurn, first, rest, alone []*oldTest
	loaded := make(map[*suite][]*oldTest)
	for _, test := range tests {
		switch {
		case underLoad.MatchString(test.name):
			loaded[test.suite] = append(loaded[test.suite], test)
		case buildsLong.MatchString(test.name):
			alone = append(alone, test)
		case installs.MatchString(test.name), sharesUser.MatchString(test.name):
			inTurn = append(inTurn, test)
		case slow.MatchString(test.name):
			first = append(first, test)
		default:
			rest = append(rest, test)
		}
	}
	var wg sync.WaitGroup
	wg.Go(func() { r.runSideBySide(ctx, inTurn, 1) })
	r.runSideBySide(ctx, slices.Concat(first, rest), testsAtOnce)
	wg.Wait()
	r.runSideBySide(ctx, alone, 1)
	for _, group := range loaded {
		r.runSideBySide(ctx, group, testsAtOnce)
	}
}

// runSideBySide runs so many tests at a time.
func (r *runner) runSideBySide(ctx context.Context, tests []*oldTest, atOnce int) {
	var wg sync.WaitGroup
	places := make(chan struct{}, atOnce)
	for _, test := range tests {
		if <-test.prepared; test.setupErr != nil {
			continue
		}
		if places <- struct{}{}; ctx.Err() != nil {
			break
		}
		wg.Go(func() {
			defer func() { <-places }()
			began := time.Now()
			test.details = r.evaluate(ctx, test)
			fmt.Printf("%6s  %3d/%d  %s  %-9s  %s (%s)\n%s", time.Since(r.began).Round(time.Second), r.done.Add(1), r.total,
				test.release, test.verdict, test.name, time.Since(began).Round(time.Second), test.details)
		})
	}
	wg.Wait()
}

// outputDir has the output of each test of the last run that has not passed.
const outputDir = ".cache/released"

// evaluate runs a test and sets its verdict. It returns what is shown of a failure.
func (r *runner) evaluate(ctx context.Context, test *oldTest) string {
	test.verdict = corrected
	if slices.ContainsFunc(r.corrections, func(c correction) bool { return c.Hangs && c.appliesTo(test.release, test.name) }) {
		return ""
	}
	for {
		events, err := r.run(ctx, test)
		failures, text := failuresOf(test.name, events, err)
		if len(failures) == 0 {
			test.verdict = passed
			return ""
		}
		file := test.save(text)
		failures = slices.DeleteFunc(failures, func(f failure) bool {
			return slices.ContainsFunc(r.corrections, func(c correction) bool { return c.allows(test.release, f.test, f.output) })
		})
		if len(failures) == 0 {
			return ""
		}
		why := rerunReason(r.flaky, test.release, failures, len(test.reruns))
		if why == "" && len(test.reruns) == 0 && strings.Contains(text, "address already in use") {
			// The tests of v0.1.0 and v0.2.0 reserve a port only within their process.
			why = "it lost a port to another process"
		}
		if why == "" {
			test.verdict = failed
			return excerpt(failures[0], file)
		}
		test.reruns = append(test.reruns, why+"; see "+file)
	}
}

// save writes the output of one run to a new file. It returns the path, or the text of an error.
func (test *oldTest) save(output string) string {
	file, err := os.CreateTemp(outputDir, test.release+"-"+test.name+"-*.txt")
	if err != nil {
		return err.Error()
	}
	_, err = file.WriteString(output)
	if err = cmp.Or(err, file.Close()); err != nil {
		return err.Error()
	}
	return file.Name()
}

// excerpt returns the first lines of a failure, whose whole output is in a file.
func excerpt(f failure, file string) string {
	shown := fmt.Sprintf("    %s, whole in %s\n", f.test, file)
	lines := slices.Collect(strings.Lines(withoutLogs(f.output)))
	for _, line := range lines[:min(len(lines), shownLines)] {
		shown += fmt.Sprintf("    %.*s\n", shownWidth, strings.TrimSpace(line))
	}
	return shown
}

// run runs a test with the present binary, and returns the lines of test2json.
func (r *runner) run(ctx context.Context, test *oldTest) ([]byte, error) {
	compilers, err := os.MkdirTemp(test.builds, "compilers")
	if err != nil {
		return nil, err
	}
	cmd := exec.CommandContext(ctx, r.test2json, test.program(test.dir), "-test.v=test2json", "-test.parallel=4",
		"-test.timeout="+(testTime+compileTime).String(), "-test.run=^"+test.name+"$", "-test.skip="+unmet.String())
	cmd.Dir = test.dir
	cmd.Env = append(slices.Clone(test.env), "PATH="+r.shim+":"+os.Getenv("PATH"), "PWD="+test.dir, compilersVariable+"="+compilers,
		"FENCERIDER_TEST_RELEASED_GO="+r.realGo, "FENCERIDER_TEST_RELEASED_SOURCE="+test.source,
		"FENCERIDER_TEST_RELEASED_BUILDS="+test.builds, "FENCERIDER_TEST_RELEASED_MARK="+filepath.Join(test.builds, test.release))
	var out bytes.Buffer
	var subtests progress
	cmd.Stdout = io.MultiWriter(&out, &subtests)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	running, ended := context.WithCancel(ctx)
	var limit sync.WaitGroup
	var tooLong error
	limit.Go(func() {
		if runsTooLong(running, compilers, &subtests) {
			tooLong = fmt.Errorf("it has run for %v without passing a subtest", testTime)
			_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGQUIT) // the test prints its goroutines
		}
	})
	err = cmd.Wait()
	ended()
	limit.Wait()
	err = cmp.Or(tooLong, err)
	// A test that crashes or times out leaves its sidecars behind.
	if gone := syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL); !errors.Is(gone, syscall.ESRCH) {
		err = cmp.Or(err, gone)
	}
	return out.Bytes(), err
}
