package mutate

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"
)

// top is the top of the checkout.
const top = "../.."

// bug is one change of the source that breaks a rule.
type bug struct {
	// Rule is the sentence of the guarantees or of a protocol page that the bug breaks.
	Rule string
	// File has the text From exactly once, and To replaces it.
	File, From, To string
	// Test is the test of Package that notices the bug.
	Package, Test string
	// OwnBuild is set if the test reads its package's source, where it would see the other bugs, or clears
	// the environment of a program, which then wakes no bug.
	OwnBuild bool `yaml:"own_build"`
}

// eachBug runs a subtest FILE/RULE for each bug.
func eachBug(t *testing.T, f func(*testing.T, bug)) {
	t.Helper()
	for _, list := range bugLists(t) {
		t.Run(strings.TrimSuffix(filepath.Base(list), ".yaml"), func(t *testing.T) {
			for _, b := range bugsOf(t, list) {
				t.Run(b.Rule, func(t *testing.T) { f(t, b) })
			}
		})
	}
}

func bugLists(t *testing.T) []string {
	t.Helper()
	lists, err := filepath.Glob("testdata/*.yaml")
	if err != nil || len(lists) == 0 {
		t.Fatalf("no list of bugs: %v", err)
	}
	return lists
}

func bugsOf(t *testing.T, list string) (bugs []bug) {
	t.Helper()
	decoder := yaml.NewDecoder(bytes.NewReader(read(t, list)))
	decoder.KnownFields(true)
	require.NoError(t, decoder.Decode(&bugs), list)
	return bugs
}

func read(t *testing.T, path string) []byte {
	t.Helper()
	b, err := os.ReadFile(path)
	require.NoError(t, err)
	return b
}

// source returns the bug's file with the bug in it.
func (b bug) source(t *testing.T) string {
	t.Helper()
	text := string(read(t, filepath.Join(top, b.File)))
	if n := strings.Count(text, b.From); n != 1 {
		t.Fatalf("%s has %q %d times, want once", b.File, b.From, n)
	}
	return strings.Replace(text, b.From, b.To, 1)
}

func TestBugsMatchTheSource(t *testing.T) {
	eachBug(t, func(t *testing.T, b bug) {
		b.source(t)
		name, _, _ := strings.Cut(b.Test, "/")
		files, err := filepath.Glob(filepath.Join(top, b.Package, "*_test.go"))
		if err != nil || !slices.ContainsFunc(files, func(path string) bool { return bytes.Contains(read(t, path), []byte("func "+name+"(")) }) {
			t.Errorf("%s has no %s: %v", b.Package, name, err)
		}
	})
}
