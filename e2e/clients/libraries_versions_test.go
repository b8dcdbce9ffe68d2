package clients

import (
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/starintel/fencerider/e2e/harness"
)

// installCeleries prints the folders of its two installations, or nothing on a machine without conda. Python 3.10 is the
// oldest one that the library supports.
const installCeleries = `. deploy/programs.sh
conda >/dev/null || exit 0
conda_install celery-5.5 python=3.10 celery=5.5 pika pip django gevent
conda_install celery-latest 'celery>=5.6.3' pika pip django gevent
printf 'folder %s\n' "$cache"/celery-{5.5,latest}`

// pythons returns an interpreter for each version of Celery, by its name. Call it before t.Parallel, so that no test with a
// lease runs during the first installation.
func pythons(t *testing.T) map[string]string {
	t.Helper()
	harness.NeedsMake(t, "libraries that it installs")
	found := map[string]string{"Debian": harness.Python}
	for line := range strings.Lines(harness.Must(t, exec.Command("bash", "-ec", installCeleries))) {
		if folder, ok := strings.CutPrefix(strings.TrimSpace(line), "folder "); ok {
			found[filepath.Base(folder)] = filepath.Join(folder, "bin/python")
		}
	}
	if len(found) == 1 {
		t.Log("only Debian's Celery is tested; the other versions need micromamba, mamba or conda")
	}
	return found
}

// withEachCelery makes a test parallel, and runs it with the worker of each version.
func withEachCelery(t *testing.T, test func(*testing.T, harness.Library)) {
	t.Helper()
	versions := pythons(t)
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
		playScenarios(t, library, celeryScenarios)
	})
}
