package manual

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const pageOfEvents = "docs/what-happens-when.md"

// eventTest matches the comment that gives the directory and the name of a test for an event.
var eventTest = regexp.MustCompile(`<!-- test: (\S+) (Test\w+) -->`)

// packageHasTest reports whether a test file in dir declares the named test. It searches the source
// text, so that it also finds tests behind a build tag.
func packageHasTest(t *testing.T, dir, name string) bool {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(dir, "*_test.go"))
	require.NoError(t, err)
	return slices.ContainsFunc(files, func(file string) bool {
		source, err := os.ReadFile(file)
		require.NoError(t, err)
		return strings.Contains(string(source), "\nfunc "+name+"(t *testing.T)")
	})
}

func TestEveryEventHasAnOverviewRowAndAnExistingTest(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile(pageOfEvents)
	require.NoError(t, err)
	sections := strings.Split(string(page), "\n### ")
	overview, events := sections[0], sections[1:]
	require.GreaterOrEqual(t, len(events), 25)

	for _, event := range events {
		event, _, _ = strings.Cut(event, "\n## ")
		heading, _, _ := strings.Cut(event, "\n")

		tests := eventTest.FindAllStringSubmatch(event, -1)
		assert.NotEmpty(t, tests, "%q names no test", heading)
		assert.Len(t, tests, strings.Count(event, "<!--"), "%q has a malformed comment", heading)
		for _, test := range tests {
			dir, name := test[1], test[2]
			assert.True(t, packageHasTest(t, dir, name), "%q names %s, which is not in %s", heading, name, dir)
		}

		row := "](#" + anchors("### " + heading)[0] + ") |"
		assert.Contains(t, overview, row, "the overview has no row for %q", heading)
	}
}
