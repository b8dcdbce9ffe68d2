package valkeystore

import (
	"fmt"
	"io/fs"
	"regexp"
)

// fastFrame is the Lua template that wraps a script's fast path, a shortcut that handles the common
// case. If the fast path raises an error before its first write, execution falls through to the
// rest of the script.
const fastFrame = `do
local writing = false
local done, reply = pcall(function()
%send)
if done then return reply end
if writing then error(reply, 0) end
end
`

// include matches an include directive in a fast-path script. The linker replaces the directive
// with the named file from scripts/fast/steps.
var include = regexp.MustCompile(`(?m)^include '(\w+)'\n`)

// fastPath returns the Lua code that handles the common case before the rest of the named script
// runs; see scripts/fast/steps/start.lua. It returns "" if the script has no such code, or if the
// scripts are built to share locks with StarIntel.
func (l *linker) fastPath(name string) string {
	file := "fast/" + name + ".lua"
	if _, err := fs.Stat(scriptFiles, "scripts/"+file); err != nil || l.starIntel != "" {
		return ""
	}
	body := include.ReplaceAllStringFunc(l.read(file), func(line string) string {
		return l.read("fast/steps/" + include.FindStringSubmatch(line)[1] + ".lua")
	})
	return fmt.Sprintf(fastFrame, l.link(body))
}
