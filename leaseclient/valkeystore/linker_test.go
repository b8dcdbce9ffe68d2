package valkeystore

import (
	"io/fs"
	"maps"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	lua "github.com/yuin/gopher-lua"
	"github.com/yuin/gopher-lua/parse"
)

// globalsOf compiles a script, and returns the names of the globals that it reads and that it sets.
func globalsOf(t *testing.T, name, source string) (read, set []string) {
	t.Helper()
	// The first line has the flags for Valkey.
	statements, err := parse.Parse(strings.NewReader("--"+source), name)
	require.NoError(t, err)
	main, err := lua.Compile(statements, name)
	require.NoError(t, err)
	used := map[int]map[string]bool{lua.OP_GETGLOBAL: {}, lua.OP_SETGLOBAL: {}}
	for functions := []*lua.FunctionProto{main}; len(functions) > 0; functions = append(functions[1:], functions[0].FunctionPrototypes...) {
		for _, instruction := range functions[0].Code {
			// An instruction has its operation in the highest 6 bits, and the number of a constant in the lowest 18.
			if names := used[int(instruction>>26)]; names != nil {
				names[functions[0].Constants[instruction&(1<<18-1)].String()] = true
			}
		}
	}
	return slices.Sorted(maps.Keys(used[lua.OP_GETGLOBAL])), slices.Sorted(maps.Keys(used[lua.OP_SETGLOBAL]))
}

// A definition that the linker has left out becomes a global. The server finds that only when the line runs.
func TestLinkedScriptsUseOnlyTheGlobalsOfLuaAndValkey(t *testing.T) {
	t.Parallel()
	allowed := []string{
		"ARGV", "KEYS", "bit", "cjson", "redis", "struct",
		"assert", "error", "ipairs", "math", "next", "pairs", "pcall", "select", "string", "table", "tonumber", "tostring", "type", "unpack",
	}
	files, err := fs.Glob(scriptFiles, "scripts/*.lua")
	require.NoError(t, err)
	for _, l := range []*linker{plainScripts(), newLinker("starintel")} {
		for _, file := range files {
			name := strings.TrimSuffix(path.Base(file), ".lua")
			if name == scripts.adoptStarIntel.name && l.starIntel == "" {
				continue
			}
			read, set := globalsOf(t, name, l.script(name).source)
			assert.Contains(t, read, "redis", name)
			assert.Subset(t, allowed, read, "%s with the prefix %q", name, l.starIntel)
			assert.Empty(t, set, "%s with the prefix %q", name, l.starIntel)
		}
	}
}
