package minivalkey

import lua "github.com/yuin/gopher-lua"

// The Lua interpreter in miniredis stores every integer table key below MaxArrayIndex in a dense
// array. Our scripts use times in milliseconds as table keys, so with the default limit, a single
// call could allocate up to a gigabyte. The lower limit is still larger than any real list in the
// scripts.
func init() { lua.MaxArrayIndex = 1 << 14 }
