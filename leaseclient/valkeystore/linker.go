package valkeystore

import (
	"crypto/sha1"
	"encoding/hex"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"

	"github.com/valkey-io/valkey-go"
)

// epilogue runs a script's body, and appends the leases that the run found expired to the time in its
// reply.
const epilogue = `
end
local out = main()
if #SEEN > 0 then out[2] = out[2] .. ' ' .. cjson.encode(SEEN) end
return out
`

// library names the files of scripts/lib in dependency order.
func library(starIntel bool) []string {
	if starIntel {
		return []string{
			"values", "marker", "record", "starintel_digest", "starintel", "history", "joint",
			"lease", "log", "batch", "tokens", "clock", "grant", "idle", "turns", "waiters", "notices",
		}
	}
	return []string{
		"values", "marker", "record", "hooks", "history",
		"lease", "log", "batch", "tokens", "clock", "grant", "idle", "turns", "waiters", "notices",
	}
}

// definition is one top-level function or variable declaration in scripts/lib.
type definition struct {
	text  string
	names []string
	// uses are the names of other definitions in the text.
	uses []string
	// rare is a function that few calls need. Its first line ends with [rareMark].
	rare bool
	// shared is set for variables that must exist only once in a call, because they hold state.
	// Functions and tables with constant contents may be defined again.
	shared bool
}

// rareMark is the only Lua comment that the linker interprets.
const rareMark = " -- rare"

// linker builds complete scripts from the embedded files.
type linker struct {
	// starIntel is the prefix of StarIntel's keys. If it is empty, the scripts contain no StarIntel
	// code.
	starIntel string
	// definitions are those of the whole library, in order.
	definitions []definition
}

// plainScripts is the linker for stores that do not share locks with StarIntel.
var plainScripts = sync.OnceValue(func() *linker { return newLinker("") })

// newLinker reads the library.
func newLinker(starIntel string) *linker {
	l := &linker{starIntel: starIntel}
	known := make(map[string]bool)
	for _, name := range library(starIntel != "") {
		for i, text := range strings.Split("\n"+l.read("lib/"+name+".lua"), "\nlocal ") {
			if i == 0 {
				continue // comments
			}
			d := definition{text: "local " + text + "\n"}
			head, _, _ := strings.Cut(text, "\n")
			if f, ok := strings.CutPrefix(head, "function "); ok {
				f, _, _ = strings.Cut(f, "(")
				d.names, d.rare = []string{f}, strings.HasSuffix(head, rareMark)
			} else {
				names, value, _ := strings.Cut(head, " = ")
				d.names, d.shared = strings.Split(names, ", "), !strings.HasPrefix(value, "{") || strings.HasPrefix(value, "{}")
			}
			d.uses = slices.DeleteFunc(words.FindAllString(text, -1), func(w string) bool { return !known[w] })
			for _, n := range d.names {
				known[n] = true
			}
			l.definitions = append(l.definitions, d)
		}
	}
	return l
}

// words splits Lua source into names. A string keeps its quotation marks and a field its dot, so
// neither matches the name of a definition.
var words = regexp.MustCompile(`'(?:[^'\\\n]|\\.)*'|\.\.|\.?\w+`)

// withoutComments strips comments and blank lines, but keeps [rareMark]. No string in a script may
// contain " -- ".
func withoutComments(text string) string {
	var b strings.Builder
	b.Grow(len(text))
	for line := range strings.Lines(text) {
		code, _, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " -- ")
		if strings.HasSuffix(line, rareMark+"\n") {
			code += rareMark
		}
		if bare := strings.TrimSpace(code); bare != "" && !strings.HasPrefix(bare, "--") {
			b.WriteString(code + "\n")
		}
	}
	return b.String()
}

// addDependencies adds to a set of names those that their definitions use, directly or through others. It
// follows rare functions only if asked.
func (l *linker) addDependencies(names map[string]bool, throughRare bool) map[string]bool {
	for _, d := range slices.Backward(l.definitions) {
		if d.in(names) && (throughRare || !d.rare) {
			maps.Copy(names, setOf(d.uses))
		}
	}
	return names
}

func (d definition) in(names map[string]bool) bool {
	return slices.ContainsFunc(d.names, func(n string) bool { return names[n] })
}

func setOf(names []string) map[string]bool {
	set := make(map[string]bool, len(names))
	for _, n := range names {
		set[n] = true
	}
	return set
}

// link prepends the definitions that a script uses. The server runs all of them at every call, so
// definitions that only rare functions use are placed inside those functions.
func (l *linker) link(body string) string {
	front := setOf(words.FindAllString(body, -1))
	all := l.addDependencies(maps.Clone(front), true)
	for _, d := range l.definitions {
		if d.shared && d.in(all) {
			maps.Copy(front, setOf(d.names))
		}
	}
	l.addDependencies(front, false)
	var names []string
	var b strings.Builder
	users := make(map[string]int)
	for _, d := range l.definitions {
		if d.in(front) {
			names = append(names, d.names...)
			b.WriteString(l.assignment(d, front))
			for n := range setOf(d.uses) {
				users[n]++
			}
		}
	}
	// Declare the most used names last, because Lua searches a closure's variables from the last one
	// when it creates the closure.
	slices.SortStableFunc(names, func(a, b string) int { return users[a] - users[b] })
	return "local " + strings.Join(names, ", ") + "\n" + b.String() + body
}

// assignment returns a definition without "local", because link has already declared its names. A rare
// function is wrapped together with the definitions that it needs and that front lacks.
func (l *linker) assignment(f definition, front map[string]bool) string {
	text := strings.TrimPrefix(f.text, "local ")
	if !f.rare {
		return text
	}
	used, inner := l.addDependencies(setOf(f.uses), true), ""
	for _, d := range l.definitions {
		if d.in(used) && !d.in(front) {
			inner += d.text
		}
	}
	if inner == "" {
		return text
	}
	return fmt.Sprintf("function %[1]s(...)\n%[2]s%[3]sreturn %[1]s(...)\nend\n", f.names[0], inner, f.text)
}

// read reads an embedded file without its comments. The files are part of the
// binary, so a missing one is a broken build.
func (l *linker) read(name string) string {
	b, err := scriptFiles.ReadFile("scripts/" + name)
	if err != nil {
		panic(fmt.Sprintf("read embedded script: %v", err))
	}
	// Expand the patterns here, so that scripts need not concatenate them at every call.
	return strings.NewReplacer(
		"@STARINTEL@", l.starIntel,
		"@ID@", "[a-z0-9A-Z][a-z0-9_A-Z.:@/+=-]*",
		"@N@", "[1-9]%d*",
	).Replace(withoutComments(string(b)))
}

// general returns the first line of a script, which has its flags, and the rest with the definitions that it uses.
func (l *linker) general(name string) (engine, text string) {
	engine, body, ok := strings.Cut(l.read(name+".lua"), "\n")
	if !ok || !strings.HasPrefix(engine, "#!lua") {
		panic(fmt.Sprintf("script %s does not name its engine", name))
	}
	return engine, l.link("local function main()\n" + body + epilogue)
}

// script links a script, behind its fast path if it has one.
func (l *linker) script(name string) linkedScript {
	engine, text := l.general(name)
	source := engine + "\n" + l.fastPath(name) + text
	// Do not use the library's retryable scripts: a script whose reply was lost may have run.
	sum := sha1.Sum([]byte(source))
	return linkedScript{source: source, sha: hex.EncodeToString(sum[:]), lua: valkey.NewLuaScript(source)}
}
