package harness

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// installCeleries prints the folders of its installations, or nothing on a machine without conda. Python 3.10 is the
// oldest one that the library supports.
const installCeleries = `. deploy/programs.sh
conda >/dev/null || exit 0
for version in 5.5 ${FENCERIDER_TEST_CELERIES:-}; do
  conda_install "celery-$version" python=3.10 "celery=$version" pika pip django gevent
  echo "folder $cache/celery-$version"
done
conda_install celery-latest 'celery>=5.6.3' pika pip django gevent
echo "folder $cache/celery-latest"`

// Pythons returns an interpreter for each version of Celery, by its name. Call it before t.Parallel, so that no test with a
// lease runs during the first installation. FENCERIDER_TEST_CELERIES="5.3 5.4" adds versions.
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
