package harness

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// installCeleries is a shell script that installs several Celery versions with conda, and prints
// the directory of each installation. It prints nothing if conda isn't available. The older
// versions run on Python 3.10, the oldest Python that our client library supports.
const installCeleries = `. deploy/programs.sh
conda >/dev/null || exit 0
for version in 5.5 ${FENCERIDER_TEST_CELERIES:-}; do
  conda_install "celery-$version" python=3.10 "celery=$version" pika pip django gevent
  echo "folder $cache/celery-$version"
done
conda_install celery-latest 'celery>=5.6.3' pika pip django gevent
echo "folder $cache/celery-latest"`

// Pythons returns the path of a Python interpreter for each Celery version under test, keyed by the
// name of the installation. Set FENCERIDER_TEST_CELERIES="5.3 5.4" to test more versions.
//
// Call Pythons before t.Parallel. The first call installs the versions, and that load shouldn't
// coincide with tests that hold leases.
func Pythons(t *testing.T) map[string]string {
	t.Helper()
	SkipUnlessPrepared(t, "libraries that it installs")
	found := map[string]string{"Debian": Python}
	for line := range strings.Lines(MustRun(t, exec.Command("bash", "-ec", installCeleries))) {
		if folder, ok := strings.CutPrefix(strings.TrimSpace(line), "folder "); ok {
			found[filepath.Base(folder)] = filepath.Join(folder, "bin/python")
		}
	}
	if len(found) == 1 {
		t.Log("only Debian's Celery is tested; the other versions need micromamba, mamba or conda")
	}
	return found
}
