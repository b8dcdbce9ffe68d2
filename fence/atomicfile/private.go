package atomicfile

import (
	"fmt"
	"io/fs"
	"os"
	"syscall"
)

// CheckPrivate returns an error if a file grants any permission to its group or to others, or if
// its owner is neither the current user nor root.
func CheckPrivate(fi fs.FileInfo) error {
	if fi.Mode().Perm()&0o077 != 0 {
		return fmt.Errorf("file mode is %04o, which gives other users access; run chmod 0600 on the file", fi.Mode().Perm())
	}
	if st, ok := fi.Sys().(*syscall.Stat_t); ok && st.Uid != 0 && int(st.Uid) != os.Getuid() {
		return fmt.Errorf("file belongs to another user (uid %d); run this command as that user, or change the file's owner", st.Uid)
	}
	return nil
}
