package e2e

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

// partKind says which rows a part of the plan takes.
type partKind int

const (
	ofPackages partKind = iota + 1
	ofFilesAndTests
	ofSingleTests
	ofAnything
)

// planParts has the parts that deploy/test.sh and deploy/gate.sh run. A row of another part would
// never run.
var planParts = map[string]partKind{
	"test packages":   ofPackages,
	"test scenarios":  ofFilesAndTests,
	"gate builds":     ofFilesAndTests,
	"gate tables":     ofSingleTests,
	"gate models":     ofSingleTests,
	"gate slow":       ofSingleTests,
	"gate simulation": ofPackages,
	"gate scenarios":  ofFilesAndTests,
	"gate records":    ofFilesAndTests,
	"gate celery":     ofFilesAndTests,
	"night all":       ofAnything,
	"again race":      ofPackages,
	"again setup":     ofFilesAndTests,
	"again not-setup": ofSingleTests,
}

// planRow is a row of plan.txt.
type planRow struct {
	stage, part string
	// path is a package or a file. test is empty unless the row names one test of that package.
	path, test string
	hasReason  bool
}

func (r planRow) String() string { return strings.TrimSuffix(r.path+":"+r.test, ":") }

// parsePlan gives a row that lacks a column an empty path, which matches no test.
func parsePlan(text string) (rows []planRow) {
	for line := range strings.Lines(text) {
		columns := strings.Fields(line)
		if len(columns) == 0 || strings.HasPrefix(columns[0], "#") {
			continue
		}
		row := planRow{hasReason: len(columns) > 3}
		columns = append(columns, "", "")
		row.stage = columns[0]
		row.part = columns[1]
		row.path, row.test, _ = strings.Cut(columns[2], ":")
		rows = append(rows, row)
	}
	return rows
}

func (r planRow) matches(test declaredTest) bool {
	if r.test != "" {
		name, _, _ := strings.Cut(r.test, "/")
		return r.path == test.folder && name == test.name
	}
	return strings.TrimSuffix(r.path, "/...") == test.folder || r.path == test.file
}

func (r planRow) isPackage() bool { return r.test == "" && !strings.HasSuffix(r.path, "_test.go") }

// yieldsToFiles reports whether a file of the row's package may have a row of its own. Any other
// package runs as a whole.
func (r planRow) yieldsToFiles() bool {
	return r.isPackage() && (r.path == "e2e" || r.stage == "night")
}

func (r planRow) fits(kind partKind) bool {
	switch kind {
	case ofPackages:
		return r.isPackage()
	case ofFilesAndTests:
		// deploy/plan.sh replaces the package e2e with its files that have no row.
		return !r.isPackage() || r.path == "e2e"
	case ofSingleTests:
		return r.test != "" && !strings.Contains(r.test, "/")
	case ofAnything:
		return true
	}
	return false
}

// planProblems finds the rows that would run nothing, and the files below e2e without exactly one stage.
func planProblems(rows []planRow, tests []declaredTest) (faults []string) {
	for _, row := range rows {
		switch part := row.stage + " " + row.part; {
		case !row.fits(planParts[part]):
			faults = append(faults, row.String()+" cannot run in the part "+part)
		case !slices.ContainsFunc(tests, row.matches):
			faults = append(faults, row.String()+" matches no test")
		case row.stage == "night" && !row.hasReason:
			faults = append(faults, row.String()+" has no reason to run only nightly")
		case row.stage == "night" && filepath.Dir(row.path) == "e2e" && strings.HasSuffix(row.path, "_test.go"):
			faults = append(faults, row.String()+" belongs in e2e/operations")
		}
	}

	for _, test := range tests {
		isBelowE2E := strings.HasPrefix(test.file, "e2e"+string(filepath.Separator))
		if !isBelowE2E {
			continue
		}
		stages := slices.DeleteFunc(slices.Clone(rows), func(row planRow) bool {
			return row.stage == "again" || row.test != "" || !row.matches(test)
		})
		if i := slices.IndexFunc(stages, planRow.yieldsToFiles); i >= 0 && slices.ContainsFunc(stages, func(row planRow) bool { return !row.isPackage() }) {
			stages = slices.Delete(stages, i, i+1)
		}
		switch {
		case len(stages) == 0:
			faults = append(faults, test.folder+" has no row")
		case len(stages) > 1:
			faults = append(faults, test.file+" has several rows")
		}
	}
	return slices.Compact(faults)
}

// idleSubtests finds the rows for subtests that no passed subtest matches. `go test` passes a test whose subtests are all filtered out.
// Each alternative of a row's last level needs its own subtest. An earlier level can name a version that this machine lacks.
func idleSubtests(rows []planRow, events []harness.TestEvent, unmet []string) (idle []string) {
	for _, row := range rows {
		levels := strings.Split(row.test, "/")
		last := len(levels) - 1
		if last == 0 || slices.Contains(unmet, levels[0]) {
			continue
		}
		for alternative := range strings.SplitSeq(strings.Trim(levels[last], "()"), "|") {
			test := strings.Join(levels[:last], "/") + "/" + alternative
			pattern := regexp.MustCompile("^" + test + "$")
			hasPassed := func(e harness.TestEvent) bool {
				return e.Action == "pass" && e.Package == row.path && pattern.MatchString(e.Test)
			}
			if !slices.ContainsFunc(events, hasPassed) {
				idle = append(idle, row.path+":"+test)
			}
		}
	}
	return idle
}

func readPlan(t *testing.T) []planRow {
	t.Helper()
	plan, err := os.ReadFile("e2e/plan.txt")
	require.NoError(t, err)
	return parsePlan(string(plan))
}

func TestEachPlannedSubtestHasPassed(t *testing.T) {
	t.Parallel()
	events, isRecorded := harness.RecordedEvents(t)
	if !isRecorded {
		// Only a plain `go test` comes here. The pre-merge and nightly tests run this test last, with the results.
		t.Skip("this test reads the results of the others: run `make test-gate`")
	}

	idle := idleSubtests(readPlan(t), events, strings.Fields(os.Getenv("FENCERIDER_TEST_UNMET")))

	assert.Empty(t, idle, "these rows of e2e/plan.txt have selected no subtest that has passed")
}

func TestRowsThatSelectNoSubtestAreFound(t *testing.T) {
	t.Parallel()
	events := []harness.TestEvent{
		{Action: "pass", Package: "e2e", Test: "TestEnds"},
		{Action: "pass", Package: "e2e", Test: "TestEnds/old/gaps"},
		{Action: "pass", Package: "e2e", Test: "TestEnds/old/cut,_loss_first"},
		{Action: "skip", Package: "e2e", Test: "TestEnds/old/skipped"},
		{Action: "pass", Package: "fence", Test: "TestEnds/old/elsewhere"},
	}
	rows := parsePlan(`
		gate  celery  e2e:TestWhole
		gate  celery  e2e:TestNeedsRoot/a
		gate  celery  e2e:TestEnds/(old|new)/(gaps|cut,_.*)
		gate  celery  e2e:TestEnds/old/gap
		gate  celery  e2e:TestEnds/old/(gaps|renamed|skipped|elsewhere)`)

	assert.Equal(t, []string{
		"e2e:TestEnds/old/gap",
		"e2e:TestEnds/old/renamed",
		"e2e:TestEnds/old/skipped",
		"e2e:TestEnds/old/elsewhere",
	}, idleSubtests(rows, events, []string{"TestNeedsRoot"}))
}

func TestPlanGivesEachFileAStage(t *testing.T) {
	t.Parallel()

	faults := planProblems(readPlan(t), declaredTests(t))

	assert.Empty(t, faults, "e2e/plan.txt must say when each test runs")
}

func TestPlanProblemsAreFound(t *testing.T) {
	t.Parallel()
	tests := []declaredTest{
		{folder: "fence", file: "fence/a_test.go", name: "TestNeedsNoRow"},
		{folder: "e2e", file: "e2e/planned_test.go", name: "TestPlanned"},
		{folder: "e2e", file: "e2e/new_test.go", name: "TestNew"},
		{folder: "e2e/sim", file: "e2e/sim/a_test.go", name: "TestSim"},
		{folder: "e2e", file: "e2e/slow_test.go", name: "TestSlow"},
		{folder: "e2e/manual", file: "e2e/manual/early_test.go", name: "TestEarly"},
		{folder: "e2e/manual", file: "e2e/manual/late_test.go", name: "TestLate"},
		{folder: "e2e/manual", file: "e2e/manual/twice_test.go", name: "TestTwice"},
		{folder: "e2e/new", file: "e2e/new/a_test.go", name: "TestInANewPackage"},
		{folder: "e2e/new", file: "e2e/new/b_test.go", name: "TestInANewPackageToo"},
	}
	rows := parsePlan(`# a comment
		test   scenarios   e2e/planned_test.go
		gate   scenarios   e2e
		gate   scenarios   e2e:TestNew/(a|b)
		again  setup       e2e/new_test.go
		gate   scenarios   e2e/renamed_test.go
		gate   slow        e2e:TestSim
		gate   szenarios   e2e:TestPlanned
		gate   celery      fence
		gate   simulation  e2e/sim
		night  all         e2e/sim/a_test.go
		night  all         e2e/slow_test.go  a reason
		night  all         e2e/manual        a reason
		gate   records     e2e/manual/early_test.go
		gate   records     e2e/manual/twice_test.go
		test   scenarios   e2e/manual/twice_test.go
		again  setup       e2e/new/a_test.go`)

	assert.Equal(t, []string{
		"e2e/renamed_test.go matches no test",
		"e2e:TestSim matches no test",
		"e2e:TestPlanned cannot run in the part gate szenarios",
		"fence cannot run in the part gate celery",
		"e2e/sim/a_test.go has no reason to run only nightly",
		"e2e/slow_test.go belongs in e2e/operations",
		"e2e/sim/a_test.go has several rows",
		"e2e/manual/twice_test.go has several rows",
		"e2e/new has no row",
	}, planProblems(rows, tests))
}
