package clients

import (
	"slices"
	"testing"

	"github.com/starintel/fencerider/e2e/harness"
)

// withEachCelery makes a test parallel, and runs it with the worker of each version.
func withEachCelery(t *testing.T, test func(*testing.T, harness.Library)) {
	t.Helper()
	versions := harness.Pythons(t)
	t.Parallel()
	installed := harness.InstallLibrary(t, "Celery")
	for name, python := range versions {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			library := installed
			library.Command = slices.Concat([]string{python}, installed.Command[1:])
			test(t, library)
		})
	}
}

func TestPoolsOfEachCelery(t *testing.T) {
	withEachCelery(t, func(t *testing.T, library harness.Library) {
		runScenarios(t, library, celeryScenarios)
	})
}
