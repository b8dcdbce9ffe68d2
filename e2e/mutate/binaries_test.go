//go:build mutate

package mutate

import (
	"encoding/json"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// mutantVariable is the environment variable that names the mutant of a run.
const mutantVariable = "FENCERIDER_TEST_MUTANT"

// chooser is a file that reads that variable. It has its package and the variable to fill in.
const chooser = "package %s\nimport \"os\"\nvar chosenMutant = os.Getenv(%q)"

// testBinaries compiles the tests of a package with its mutants. A compilation takes much longer than most runs, so
// the mutants in functions share one binary: a function has a copy of its body for each of them.
type testBinaries struct {
	pkg, shared string
	// compiles has the mutants in functions, by name. It is false for those that the compiler has rejected.
	compiles map[string]bool
}

// rejected matches the compiler's errors in the copy for a mutant.
var rejected = regexp.MustCompile(`mutant\((.+?)\):\d+`)

func newTestBinaries(t *testing.T, pkg string, mutants []mutant) *testBinaries {
	b := &testBinaries{pkg: pkg, compiles: map[string]bool{}}
	byFile := map[string][]mutant{}
	for _, m := range mutants {
		byFile[m.file] = append(byFile[m.file], m)
	}
	for {
		files := map[string]string{"chosenmutant_test.go": fmt.Sprintf(chooser, filepath.Base(pkg), mutantVariable)}
		for file, all := range byFile {
			files[file] = b.withCopies(t, b.source(t, file), all)
		}
		binary, out, ok := compile(t, pkg, files)
		if ok {
			b.shared = binary
			return b
		}
		fewer := false
		for _, match := range rejected.FindAllStringSubmatch(out, -1) {
			fewer = fewer || b.compiles[match[1]]
			b.compiles[match[1]] = false
		}
		require.True(t, fewer, "the tests do not compile:\n%s", out)
	}
}

// with returns a binary that has the mutant.
func (b *testBinaries) with(t *testing.T, m mutant) (binary string, compiles bool) {
	if compiles, inFunction := b.compiles[m.name]; inFunction {
		return b.shared, compiles
	}
	binary, _, compiles = compile(t, b.pkg, map[string]string{m.file: m.in(b.source(t, m.file))})
	return binary, compiles
}

func (b *testBinaries) source(t *testing.T, file string) string {
	return string(read(t, filepath.Join(top, b.pkg, file)))
}

// withCopies returns a file in which each function first asks whether one of its mutants is chosen.
func (b *testBinaries) withCopies(t *testing.T, source string, mutants []mutant) string {
	file, err := parser.ParseFile(token.NewFileSet(), "", source, parser.SkipObjectResolution)
	require.NoError(t, err, "a file of %s", b.pkg)
	offset := func(p token.Pos) int { return int(p - file.FileStart) }
	var out strings.Builder
	written := 0
	for _, decl := range file.Decls {
		f, ok := decl.(*ast.FuncDecl)
		if !ok || f.Body == nil {
			continue
		}
		start, end := offset(f.Body.Lbrace)+1, offset(f.Body.Rbrace)
		out.WriteString(source[written:start])
		written = start
		results, call := "", "func() %s {%s}(); return"
		if r := f.Type.Results; r != nil {
			results, call = source[offset(r.Pos()):offset(r.End())], "return func() %s {%s}()"
		}
		for _, m := range mutants {
			compiles, tried := b.compiles[m.name]
			if m.at < start || m.at+len(m.from) > end || tried && !compiles {
				continue
			}
			b.compiles[m.name] = true
			body := source[start:m.at] + m.to + source[m.at+len(m.from):end]
			fmt.Fprintf(&out, "/*line mutant(%s):1*/ if chosenMutant == %[1]q { %s };", m.name, fmt.Sprintf(call, results, body))
		}
		out.WriteString("/*line original:1*/")
	}
	return out.String() + source[written:]
}

// compile builds the tests of a package, with other texts in some of its files.
func compile(t *testing.T, pkg string, files map[string]string, flags ...string) (binary, output string, ok bool) {
	binary = filepath.Join(t.TempDir(), "tests")
	args := []string{"test", "./" + pkg, "-c", "-o", binary, "-vet=off", "-gcflags=-e -l -N", "-ldflags=-s -w", overlay(t, pkg, files)}
	cmd := exec.Command("go", append(args, flags...)...)
	cmd.Dir = top
	out, err := cmd.CombinedOutput()
	return binary, string(out), err == nil
}

// overlay writes other texts for files below a folder of the checkout, and returns the flag that puts them into a build.
func overlay(t *testing.T, folder string, files map[string]string) string {
	dir, replace := t.TempDir(), map[string]string{}
	for name, text := range files {
		original, err := filepath.Abs(filepath.Join(top, folder, name))
		require.NoError(t, err)
		changed := filepath.Join(dir, strings.ReplaceAll(name, "/", "-"))
		require.NoError(t, os.WriteFile(changed, []byte(text), 0o600))
		replace[original] = changed
	}
	list := filepath.Join(dir, "overlay.json")
	text, _ := json.Marshal(map[string]map[string]string{"Replace": replace})
	require.NoError(t, os.WriteFile(list, text, 0o600))
	return "-overlay=" + list
}
