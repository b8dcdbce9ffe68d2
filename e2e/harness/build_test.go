package harness

import (
	"maps"
	"os"
	"os/exec"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestMain(m *testing.M) { os.Exit(Main(m)) }

func TestEveryBuildStarts(t *testing.T) {
	for _, name := range slices.AppendSeq(SupportedReleases(t), maps.Keys(builds)) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			out, err := exec.Command(Binary(t, name), "version").CombinedOutput()
			assert.NoError(t, err, "%s", out)
		})
	}
}
