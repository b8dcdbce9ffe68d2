package clients

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

// firstLibraries is the commit of v0.10.0, the first release with libraries for workers.
const firstLibraries = "223bc272"

// The suites of the releases run with their own libraries. Here, a release's workers get the present ones.
func TestWorkersOfAReleaseRunWithThePresentLibraries(t *testing.T) {
	t.Parallel()
	source := harness.ReleasedSource(t, firstLibraries)
	scenarios := slices.DeleteFunc(slices.Clone(libraryScenarios), func(s libraryScenario) bool {
		return s.name != "revocation" && s.name != "own lease"
	})
	require.Len(t, scenarios, 2)

	for _, name := range harness.Libraries {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			library := harness.InstallLibraryFor(t, name, source)
			for _, s := range scenarios {
				t.Run(s.name, func(t *testing.T) {
					x := newStage(t, library, s)
					s.play(x)
					x.checkStores()
				})
			}
		})
	}
}
