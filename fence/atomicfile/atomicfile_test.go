package atomicfile

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestWriteLeavesOnePrivateFile(t *testing.T) {
	twin := func(path string, contents []byte) error {
		twin := DoubleBuffer{Path: path}
		defer twin.Close()
		return twin.Write(contents)
	}
	for name, write := range map[string]func(string, []byte) error{"synced": Write, "twin": twin} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			path, occupied := filepath.Join(dir, "file"), filepath.Join(dir, "directory")
			require.NoError(t, os.WriteFile(path, []byte("the old text"), 0o644))
			require.NoError(t, os.Mkdir(occupied, 0o700))
			require.NoError(t, write(path, []byte("new")))
			if b, err := os.ReadFile(path); string(b) != "new" {
				t.Errorf("the file holds %q, %v", b, err)
			}
			if info, err := os.Stat(path); err != nil || info.Mode() != 0o600 {
				t.Errorf("the file is %v, %v", info, err)
			}
			if write(occupied, nil) == nil {
				t.Error("a directory was replaced")
			}
			if left, err := os.ReadDir(dir); len(left) != 2 {
				t.Errorf("the directory holds %v, %v", left, err)
			}
		})
	}
}
