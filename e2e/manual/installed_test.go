package manual

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// TestInstalledRelease uses a binary and files outside the checkout: those that `make release-check` has installed, or
// else the files that a release would have.
func TestInstalledRelease(t *testing.T) {
	t.Parallel()
	binary, files := os.Getenv("FENCERIDER_TEST_BINARY"), os.Getenv("FENCERIDER_TEST_FILES")
	if binary == "" {
		leasetest.RequireTool(t, "git", "rev-parse", "HEAD") // a release is made from a clone
		binary, files = harness.Binary(t, "plain"), t.TempDir()
		harness.MustRun(t, exec.Command("deploy/release-files.sh", files, binary, "v1.2.3"))
		harness.MustRun(t, exec.Command("zgrep", "-qw", "FENCERIDER_LEASE_", files+"/man/man1/fencerider-exec.1.gz"))
		harness.MustRun(t, exec.Command("grep", "-qx", "appVersion: v1.2.3", files+"/deploy/helm/fencerider/Chart.yaml"))
	}
	t.Run("files of the manual", func(t *testing.T) { checkNamedFiles(t, files) })
	t.Run("quick start", func(t *testing.T) {
		x := newTerminalOf(t, harness.NewWorld(t), binary, files)
		x.send(`{"target_id":"page-1"}`)
		x.start(pikaWorker + x.addresses() + x.codeBlocks(files+"/docs/local-development.md", "Run your worker")[0])
		x.checkStamped("page-1", `"count":1`)
	})
	t.Run("queue worker", func(t *testing.T) {
		x := newTerminalOf(t, worldWithoutDatabase(t), binary, files)
		tryQueueExample(x, files+"/README.md", x.addresses())
	})
}

// checkNamedFiles checks that each link of the installed manual, and each path below deploy in it, leads to a file.
func checkNamedFiles(t *testing.T, files string) {
	t.Helper()
	pages, _ := filepath.Glob("docs/*.md")
	named, found := regexp.MustCompile(`\]\(([\w./@-]+)[#)]|\b(deploy/[\w./@-]*\w)`), 0
	for _, page := range append(pages, "README.md") {
		text, err := os.ReadFile(filepath.Join(files, page))
		require.NoError(t, err)
		for _, m := range named.FindAllStringSubmatch(string(text), -1) {
			path := m[2]
			if m[1] != "" {
				path = filepath.Join(filepath.Dir(page), m[1])
			}
			if _, err := os.Stat(filepath.Join(files, path)); err != nil {
				t.Errorf("%s names %s, which deploy/release-files.sh leaves out", page, path)
			}
			found++
		}
	}
	if found < 100 {
		t.Errorf("the manual names %d files only", found)
	}
}
