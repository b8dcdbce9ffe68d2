//go:build mutate

package mutate

import (
	"crypto/sha256"
	"fmt"
	"go/parser"
	"go/token"
	"maps"
	"path"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// storeFolder has the package that embeds the Lua scripts.
const storeFolder = "leaseclient/valkeystore/"

// scriptChooser stands in for the embedded scripts. It has the variable that chooses a bug, and a table of the bugs, to fill in.
const scriptChooser = `package valkeystore
import ("bytes"; "embed"; "os")
type mutatedScripts struct{ embed.FS }
var scriptFiles, chosenScriptBug = mutatedScripts{embeddedScripts}, os.Getenv(%q)
func (p mutatedScripts) ReadFile(name string) ([]byte, error) {
	text, err := p.FS.ReadFile(name)
	if bug := scriptBugs[chosenScriptBug]; bug[0] == name {
		text = bytes.Replace(text, []byte(bug[1]), []byte(bug[2]), 1)
	}
	return text, err
}
var scriptBugs = %#v`

// dormantBugs is a source that has the bugs of all functions and scripts, of which [mutantVariable] wakes one.
// So a package is compiled once, and not for each bug.
type dormantBugs struct {
	// files has the changed texts.
	files map[string]string
	// has is true for the id of each bug in them.
	has map[string]bool
}

// id names the change of a bug.
func (b bug) id() string {
	return fmt.Sprintf("%.8x", sha256.Sum256([]byte(b.File+"\x00"+b.From+"\x00"+b.To)))
}

func newDormantBugs(t *testing.T) dormantBugs {
	d := dormantBugs{files: map[string]string{}, has: map[string]bool{}}
	inGo, inScripts := map[string][]bug{}, map[string][3]string{}
	for _, list := range bugLists(t) {
		for _, b := range bugsOf(t, list) {
			switch {
			case strings.HasPrefix(b.File, storeFolder+"scripts/"):
				inScripts[b.id()] = [3]string{strings.TrimPrefix(b.File, storeFolder), b.From, b.To}
				d.has[b.id()] = true
			case path.Ext(b.File) == ".go" && !strings.HasSuffix(b.File, "_test.go"):
				inGo[b.File] = append(inGo[b.File], b)
			}
		}
	}
	for file, bugs := range inGo {
		d.addToFunctions(t, file, bugs)
	}
	const embedder = storeFolder + "script.go"
	d.files[embedder] = strings.Replace(d.text(t, embedder), "var scriptFiles ", "var embeddedScripts ", 1)
	d.files[storeFolder+"chosenscript.go"] = fmt.Sprintf(scriptChooser, mutantVariable, inScripts)
	return d
}

func (d dormantBugs) text(t *testing.T, file string) string {
	if text, changed := d.files[file]; changed {
		return text
	}
	return string(read(t, filepath.Join(top, file)))
}

// addToFunctions adds those bugs of a file that change only the body of one function.
func (d dormantBugs) addToFunctions(t *testing.T, file string, bugs []bug) {
	source := d.text(t, file)
	var mutants []mutant
	for _, b := range bugs {
		m := b.asMutant(source)
		if endsFunction := strings.Contains(m.from+m.to, "\n}"); !endsFunction {
			mutants = append(mutants, m)
		}
	}
	copier := testBinaries{compiles: map[string]bool{}}
	d.files[file] = copier.withCopies(t, source, mutants)
	maps.Copy(d.has, copier.compiles)

	clause, err := parser.ParseFile(token.NewFileSet(), file, source, parser.PackageClauseOnly)
	require.NoError(t, err)
	d.files[path.Join(path.Dir(file), "chosenmutant.go")] = fmt.Sprintf(chooser, clause.Name.Name, mutantVariable)
}

// asMutant returns the change without the text around it, which may lie outside its function.
func (b bug) asMutant(source string) mutant {
	m := mutant{name: b.id(), at: strings.Index(source, b.From), from: b.From, to: b.To}
	for m.from != "" && strings.HasSuffix(m.to, m.from[len(m.from)-1:]) {
		m.from, m.to = m.from[:len(m.from)-1], m.to[:len(m.to)-1]
	}
	for m.from != "" && strings.HasPrefix(m.to, m.from[:1]) {
		m.at, m.from, m.to = m.at+1, m.from[1:], m.to[1:]
	}
	return m
}
