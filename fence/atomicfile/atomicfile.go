// Package atomicfile replaces a file so that a crash leaves either the old or the new contents.
package atomicfile

import (
	"os"
	"path/filepath"

	"github.com/google/renameio/v2"
)

// Write atomically replaces the file at path with a new file that only its owner can read. It syncs
// both the file and its directory to disk before it returns.
func Write(path string, contents []byte) error {
	dir, err := os.Open(filepath.Dir(path))
	if err != nil {
		return err
	}
	defer func() { _ = dir.Close() }()
	next, err := renameio.TempFile(filepath.Dir(path), path)
	if err != nil {
		return err
	}
	defer func() { _ = next.Cleanup() }()
	if _, err := next.Write(contents); err != nil {
		return err
	}
	if err := next.CloseAtomicallyReplace(); err != nil {
		return err
	}
	return dir.Sync()
}
