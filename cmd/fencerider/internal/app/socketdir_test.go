package app

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/starintel/fencerider/config"
)

func TestWorkerUserCanAccessSocketDir(t *testing.T) {
	defer syscall.Umask(syscall.Umask(0o077))
	another := os.Getuid() + 1
	for name, c := range map[string]struct {
		existing        string
		worker          int
		parent, sockets os.FileMode
		warnings        int
	}{
		"new folders":      {worker: another, parent: 0o711, sockets: 0o711},
		"a private parent": {existing: "parent", worker: another, parent: 0o700, sockets: 0o711, warnings: 1},
		"an earlier start": {existing: "parent/sockets", worker: another, parent: 0o700, sockets: 0o711, warnings: 1},
		"no worker's user": {parent: 0o700, sockets: 0o700},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			parent, sockets := dir+"/parent", dir+"/parent/sockets"
			require.NoError(t, os.MkdirAll(filepath.Join(dir, c.existing), 0o700))
			core, logs := observer.New(zap.WarnLevel)

			require.NoError(t, createRuntimeDirs(&config.Config{SocketDir: sockets, WorkerUID: c.worker}, zap.New(core)))

			for path, want := range map[string]os.FileMode{parent: c.parent, sockets: c.sockets} {
				info, err := os.Stat(path)
				require.NoError(t, err)
				assert.Equal(t, want, info.Mode().Perm(), path)
			}
			assert.Equal(t, c.warnings, logs.FilterField(zap.String("folder", parent)).Len())
		})
	}
}
