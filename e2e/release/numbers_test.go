package release

import (
	"os"
	"regexp"
	"slices"
	"testing"

	"github.com/starintel/fencerider/e2e/harness"
)

// TestTableOfReleasesNumbersEachRecordedOne holds the table from which deploy/release.sh takes its numbers.
func TestTableOfReleasesNumbersEachRecordedOne(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("docs/compatibility.md")
	if err != nil {
		t.Fatal(err)
	}
	var numbered []string
	for _, row := range regexp.MustCompile(`(?m)^\| v\d+\.\d+\.\d+ \| (\w+) \|`).FindAllStringSubmatch(string(page), -1) {
		numbered = append(numbered, row[1])
	}
	slices.Sort(numbered)
	if recorded := harness.Releases(t); !slices.Equal(numbered, recorded) {
		t.Errorf("docs/compatibility.md numbers the commits %v, recorded are %v", numbered, recorded)
	}
}
