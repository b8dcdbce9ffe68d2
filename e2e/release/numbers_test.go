package release

import (
	"maps"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

// TestReleaseTableListsEachRecordedRelease holds the table from which deploy/release.sh takes its numbers.
func TestReleaseTableListsEachRecordedRelease(t *testing.T) {
	t.Parallel()
	commits, err := harness.ReleaseCommits()
	require.NoError(t, err)
	numbered := slices.Sorted(maps.Values(commits))
	if recorded := harness.Releases(t); !slices.Equal(numbered, recorded) {
		t.Errorf("docs/compatibility.md numbers the commits %v, recorded are %v", numbered, recorded)
	}
}
