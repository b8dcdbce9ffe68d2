package mutate

import (
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/e2e/harness"
)

// TestEachBugsTestHasPassed keeps the test of each mutant among those that a change must pass.
func TestEachBugsTestHasPassed(t *testing.T) {
	results := harness.Results(t)
	if results == nil {
		// Only a plain `go test` comes here. The pre-merge and nightly tests run this test last, with the results.
		t.Skip("this test reads the results of the others: run `make test-gate`")
	}
	unmet := strings.Fields(os.Getenv("FENCERIDER_TEST_UNMET"))

	for _, list := range bugLists(t) {
		for _, b := range bugsOf(t, list) {
			name, _, _ := strings.Cut(b.Test, "/")
			passed := results[b.Package+"."+name] == "pass"
			assert.True(t, passed || slices.Contains(unmet, name),
				"%s.%s has not passed, but guards the rule %q; e2e/plan.txt selects the tests of CI", b.Package, name, b.Rule)
		}
	}
}
