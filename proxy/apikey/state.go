package apikey

import (
	"io/fs"
	"syscall"
)

// stateOf returns the file metadata that is used to detect changes to the API key file. It includes
// the inode, because every update replaces the file with a new one.
func stateOf(fi fs.FileInfo) fileState {
	s := fileState{modified: fi.ModTime(), size: fi.Size()}
	if st, ok := fi.Sys().(*syscall.Stat_t); ok {
		s.inode = st.Ino
	}
	return s
}
