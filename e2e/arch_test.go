package e2e

import (
	"encoding/json"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

// allowed lists the top-level packages that each top-level package may import.
var allowed = map[string][]string{
	"cmd":         {"config", "deploy", "proxy", "couch", "rabbit", "fence", "leaseclient"},
	"config":      {"fence"},
	"proxy":       {"couch", "rabbit", "fence", "leaseclient"},
	"couch":       {"fence", "leaseclient"},
	"rabbit":      {"fence", "leaseclient"},
	"fence":       {"leaseclient"},
	"leaseclient": {},
	"deploy":      {"config", "leaseclient"},
	"e2e":         {"couch", "fence", "leaseclient"},
}

// seeValkey lists the packages that may talk to Valkey: the store, the stand-ins of its tests, and the setup.
var seeValkey = []string{"cmd/fencerider/internal/setup/valkey", "leaseclient/valkeystore", "leaseclient/leasetest"}

// pkg holds the fields of `go list -json` that these tests read.
type pkg struct {
	ImportPath string
	Doc        string
	Imports    []string
	GoFiles    []string
}

// packages lists all packages of the module.
func packages(t *testing.T) []pkg {
	t.Helper()
	cmd := exec.Command("go", "list", "-json=ImportPath,Doc,Imports,GoFiles", "./...")
	out, err := cmd.Output()
	require.NoError(t, err, "go list")
	var all []pkg
	dec := json.NewDecoder(strings.NewReader(string(out)))
	for dec.More() {
		var p pkg
		require.NoError(t, dec.Decode(&p))
		all = append(all, p)
	}
	if len(all) < 10 {
		t.Fatalf("only %d packages", len(all))
	}
	return all
}

// topLevelPackage returns the first folder of an import path inside the module.
func topLevelPackage(path string) string {
	r, _, _ := strings.Cut(strings.TrimPrefix(path, harness.Module), "/")
	return r
}

func TestImportsFollowLayering(t *testing.T) {
	t.Parallel()
	for _, p := range packages(t) {
		from := topLevelPackage(p.ImportPath)
		may, known := allowed[from]
		if !known {
			t.Errorf("%s is in no top-level package that allowed lists", p.ImportPath)
			continue
		}
		if p.ImportPath == harness.Module+"e2e/harness" {
			continue // test code, which no other package may import
		}

		// Only programs choose a store: the sidecar, and the one that measures the store alone.
		opensStore := from == "cmd" || p.ImportPath == harness.Module+"e2e/bench/jobcalls"
		for _, i := range p.Imports {
			if to := topLevelPackage(i); strings.HasPrefix(i, harness.Module) && to != from && !slices.Contains(may, to) {
				t.Errorf("%s imports %s", p.ImportPath, i)
			}
			if strings.Contains(i, "valkey-go") && !slices.Contains(seeValkey, strings.TrimPrefix(p.ImportPath, harness.Module)) {
				t.Errorf("%s imports %s: only the store sees Valkey", p.ImportPath, i)
			}
			if !opensStore && strings.HasSuffix(i, "valkeystore") {
				t.Errorf("%s imports the store itself", p.ImportPath)
			}
			if from == "leaseclient" && strings.Contains(i, "zap") {
				t.Errorf("%s forces a logger on its users", p.ImportPath)
			}
			if strings.Contains(i, "leasetest") || strings.HasSuffix(i, "fencetest") || strings.HasSuffix(i, "couchtest") {
				t.Errorf("%s imports a test helper", p.ImportPath)
			}
		}
	}
}

func TestProductionCodeImportsNoTestLibrary(t *testing.T) {
	t.Parallel()
	list := exec.Command("go", append([]string{"list", "-deps", "./cmd/fencerider"}, harness.GoPackages...)...)
	imported := harness.MustRun(t, list)
	require.Contains(t, imported, "valkey-go", "the list of imports is incomplete")
	for _, library := range []string{"testify", "goleak"} {
		assert.NotContains(t, imported, library, "the binary or a promised package imports a library for tests")
	}

	promised := harness.MustRun(t, exec.Command("go", append([]string{"list", "-deps"}, harness.GoPackages...)...))
	assert.NotContains(t, promised, "miniredis", "a promised package imports the embedded store of dev")

	foreign := harness.MustRun(t, exec.Command("go", "list", "-deps", "-f", "{{if not .Standard}}{{.ImportPath}}{{end}}", "./leaseclient/job"))
	assert.Equal(t, harness.Module+"leaseclient/job", strings.TrimSpace(foreign), "the library for workers has a dependency")
}

func TestEveryPackageHasADocComment(t *testing.T) {
	t.Parallel()
	for _, p := range packages(t) {
		if len(p.GoFiles) > 0 && len(p.Doc) < 40 {
			t.Errorf("%s has no doc comment", p.ImportPath)
		}
	}
}

// TestPackagesSayWhetherOthersMayImportThem checks the package documentation: docs/compatibility.md
// promises three packages to other programs, and all others must say that they are internal.
func TestPackagesSayWhetherOthersMayImportThem(t *testing.T) {
	t.Parallel()
	for _, dir := range []string{"config", "couch", "fence", "proxy", "rabbit", "leaseclient/leasetest", "leaseclient", "leaseclient/valkeystore", "leaseclient/job"} {
		doc, err := exec.Command("go", "doc", harness.Module+dir).Output()
		require.NoError(t, err)
		own := strings.Contains(strings.Join(strings.Fields(string(doc)), " "), "other programs must not import")
		if promised := slices.Contains(harness.GoPackages, harness.Module+dir); own == promised {
			t.Errorf("%s: promised to others %v, but its documentation says that they must not import it: %v", dir, promised, own)
		}
	}
}

func TestTopLevelIsFixed(t *testing.T) {
	t.Parallel()
	known := []string{
		"cmd", "proxy", "fence", "couch", "rabbit", "leaseclient", "config", "deploy", "e2e", "docs", "go.mod", "go.sum", "Dockerfile", "README.md",
		"Makefile", "LICENSE", "CHANGELOG.md", "CONTRIBUTING.md",
		// what the commands of the Makefile write
		"bin", "dist", "nemesis-report.md", "nemesis-report.json",
	}
	entries, err := os.ReadDir(".")
	require.NoError(t, err)
	for _, e := range entries {
		if !strings.HasPrefix(e.Name(), ".") && !slices.Contains(known, e.Name()) {
			t.Errorf("%s does not belong at the top level", e.Name())
		}
	}
}
