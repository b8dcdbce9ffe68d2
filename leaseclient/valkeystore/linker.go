package valkeystore

import (
	"crypto/sha1"
	"encoding/hex"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/valkey-io/valkey-go"
)

// epilogue is the Lua code that ends every general script. It runs the script's body, and appends
// any expired leases that the body discovered to the timestamp in the reply.
const epilogue = `
end
local out = main()
if #SEEN > 0 then out[2] = out[2] .. ' ' .. cjson.encode(SEEN) end
return out
`

// library returns the names of the Lua files in scripts/lib, in dependency order.
func library(starIntel bool) []string {
	if starIntel {
		return []string{
			"values", "marker", "record", "starintel_digest", "starintel", "history", "joint",
			"lease", "log", "batch", "tokens", "clock", "grant", "idle", "turns", "waiters", "notices", "nodes",
		}
	}
	return []string{
		"values", "marker", "record", "hooks", "history",
		"lease", "log", "batch", "tokens", "clock", "grant", "idle", "turns", "waiters", "notices", "nodes",
	}
}

// definition is one top-level function or variable declaration in scripts/lib.
type definition struct {
	text  string
	names []string
	// uses lists the names of the other library definitions that this definition refers to.
	uses []string
	// rare is set for a Lua function that few calls need. The script marks such a function by
	// ending its first line with [rareMark].
	rare bool
	// shared is set for Lua variables that hold state, and must therefore be defined only once per
	// script. Functions and constant tables can safely be defined more than once.
	shared bool
}

// rareMark is the Lua comment that marks a function as rarely needed. It is the only comment that
// the linker interprets.
const rareMark = " -- rare"

// linker builds complete scripts from the embedded files.
type linker struct {
	// starIntel is the prefix of StarIntel's Valkey keys. If it is empty, the linked scripts
	// contain no StarIntel code.
	starIntel string
	// definitions lists every definition in scripts/lib, in dependency order.
	definitions []definition
}

// plainScripts is the linker for stores that do not share locks with StarIntel.
var plainScripts = sync.OnceValue(func() *linker { return newLinker("") })

// newLinker returns a linker with the Lua files in scripts/lib parsed into definitions.
func newLinker(starIntel string) *linker {
	l := &linker{starIntel: starIntel}
	known := make(map[string]bool)
	for _, name := range library(starIntel != "") {
		for i, text := range strings.Split("\n"+l.read("lib/"+name+".lua"), "\nlocal ") {
			if i == 0 {
				continue // Skip the text before the first definition.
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
			d.uses = slices.DeleteFunc(luaWords(text), func(w string) bool { return !known[w] })
			for _, n := range d.names {
				known[n] = true
			}
			l.definitions = append(l.definitions, d)
		}
	}
	return l
}

// withoutComments strips comments and blank lines from Lua source, but keeps [rareMark]. It doesn't
// parse string literals, so they must not contain " -- ".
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

// addDependencies adds the direct and transitive dependencies of the definitions in names to that
// set, and returns the set. The dependencies of functions marked as rare are included only if
// throughRare is set.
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

// link returns the Lua code in body, preceded by the library definitions that it uses. Valkey
// executes every top-level definition on every call. To reduce that cost, definitions needed only
// by functions marked as rare are nested inside those functions.
func (l *linker) link(body string) string {
	front := setOf(luaWords(body))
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
	// Declare the most frequently used names last. When Lua creates a closure, it searches for the
	// captured variables starting from the last declaration.
	slices.SortStableFunc(names, func(a, b string) int { return users[a] - users[b] })
	return "local " + strings.Join(names, ", ") + "\n" + b.String() + body
}

// assignment returns the Lua source of definition f without the "local" keyword, because link has
// already declared its names. front is the set of names that the script defines at the top level.
// If f is marked as rarely called, it may depend on names outside front. f is then wrapped in a
// function that defines those names first.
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

// read returns an embedded Lua file with its comments stripped and its placeholders expanded. It
// panics if the file is missing, which can only happen in a broken build.
func (l *linker) read(name string) string {
	b, err := scriptFiles.ReadFile("scripts/" + name)
	if err != nil {
		panic(fmt.Sprintf("read embedded script: %v", err))
	}
	// Expand the placeholders at link time, so that scripts don't have to concatenate these strings
	// on every call.
	return strings.NewReplacer(
		"@STARINTEL@", l.starIntel,
		"@ID@", "[a-z0-9A-Z][a-z0-9_A-Z.:@/+=-]*",
		"@N@", "[1-9]%d*",
	).Replace(withoutComments(string(b)))
}

// general links the named script without its fast path. It returns the "#!lua" line, which holds
// the script's flags, separately from the linked code.
func (l *linker) general(name string) (engine, text string) {
	engine, body, ok := strings.Cut(l.read(name+".lua"), "\n")
	if !ok || !strings.HasPrefix(engine, "#!lua") {
		panic(fmt.Sprintf("script %s does not start with a #!lua line", name))
	}
	return engine, l.link("local function main()\n" + body + epilogue)
}

// script links the named script. If the script has a fast path, that code is placed first.
func (l *linker) script(name string) linkedScript {
	engine, text := l.general(name)
	source := engine + "\n" + l.fastPath(name) + text
	// Don't use valkey-go's retryable scripts, because a script whose reply was lost may already
	// have run.
	sum := sha1.Sum([]byte(source))
	return linkedScript{source: source, sha: hex.EncodeToString(sum[:]), lua: valkey.NewLuaScript(source)}
}
