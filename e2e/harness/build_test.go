package harness

import (
	"maps"
	"os"
	"os/exec"
	"slices"
	"testing"
)

func TestMain(m *testing.M) { os.Exit(Main(m)) }

func TestEveryBuildStarts(t *testing.T) {
	for _, name := range slices.AppendSeq(Releases(t), maps.Keys(builds)) {
		if out, err := exec.Command(Built(t, name), "version").CombinedOutput(); err != nil {
			t.Errorf("%s: %v\n%s", name, err, out)
		}
	}
}
