package containers

import (
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// zsh, the shell of macOS, does not split a variable into words.
func TestDockerGetsTheSameArgumentsFromBashAndZsh(t *testing.T) {
	leasetest.RequireTool(t, "zsh", "--version")
	const recorder = `exec 3>&1
openssl() { echo pepper; }
docker() {
  printf '<%s>' "$@" >&3
  case "$*" in *' why '*) echo 'fencerider lease force-release --target order-8' ;; *) echo word ;; esac
}
`
	commands := recorder + strings.Join(slices.Concat(documentedCommands(t, composePage, "Run the example"),
		documentedCommands(t, runbookPage, "Force-release a lease in Docker Compose")), "\n")

	fromBash := harness.MustRun(t, exec.Command("bash", "-ec", commands))
	fromZsh := harness.MustRun(t, exec.Command("zsh", "-fec", commands))

	assert.Contains(t, fromBash, "</fencerider><lease><force-release>")
	assert.Equal(t, fromBash, fromZsh)
}
