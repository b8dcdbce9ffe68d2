package valkeystore

import (
	"fmt"
	"io/fs"
	"regexp"
)

// fastFrame wraps a script's fast path. The general script runs after it if the fast path has
// failed before its first write.
const fastFrame = `do
local writing = false
local done, reply = pcall(function()
%send)
if done then return reply end
if writing then error(reply, 0) end
end
`

// include matches the lines of a fast path that the linker replaces with a file of scripts/fast/steps.
var include = regexp.MustCompile(`(?m)^include '(\w+)'\n`)

// fastPath returns the text that runs before a general script; see scripts/fast/steps/start.lua. The text is
// empty for a script without a fast path, and for a store with StarIntel's hooks.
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
