package minivalkey

import lua "github.com/yuin/gopher-lua"

// The server's Lua keeps every integer key below this bound in an array, and fills the gaps. The scripts use times
// in milliseconds as keys, so with the default bound one call would allocate up to a gigabyte. No list of a script is
// this long.
func init() { lua.MaxArrayIndex = 1 << 14 }
