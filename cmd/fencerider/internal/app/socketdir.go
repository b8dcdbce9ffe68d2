package app

import (
	"os"
	"path/filepath"
	"slices"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/config"
)

// Permissions to enter a folder. They do not allow to list it.
const (
	groupExecute  os.FileMode = 0o010
	othersExecute os.FileMode = 0o001
)

// missingDirs returns the folders on the way to a path that do not exist yet.
func missingDirs(path string) []string {
	absolute, _ := filepath.Abs(path) // createRuntimeDirs reports this error
	return slices.DeleteFunc(pathPrefixes(absolute), exists)
}

// grantWorkerAccess lets the worker's user enter the folder of the sockets, and the parents that the sidecar has created. The umask or an
// earlier start may have closed them. Any other parent may protect other files, so it only draws a warning.
func grantWorkerAccess(c *config.Config, created []string, log *zap.Logger) {
	if c.WorkerUID == 0 {
		return
	}
	// A folder that stays closed after an error is reported below.
	for _, path := range append(created, c.SocketDir) {
		if mode, closed := deniesAccess(c.WorkerUID, path); closed {
			_ = os.Chmod(path, mode|groupExecute|othersExecute)
		}
	}

	given, _ := filepath.Abs(c.SocketDir)
	resolved, _ := filepath.EvalSymlinks(given)
	steps := slices.Concat(pathPrefixes(given), pathPrefixes(resolved))
	slices.Sort(steps)
	for _, path := range slices.Compact(steps) {
		if _, closed := deniesAccess(c.WorkerUID, path); closed {
			log.Warn("a directory may keep the user in FENCERIDER_WORKER_UID from the sockets; "+
				"run `chmod go+x` on it, or choose another FENCERIDER_SOCKET_DIR",
				zap.String("folder", path), zap.Int("uid", c.WorkerUID))
		}
	}
}

// deniesAccess returns the mode of a folder, and whether that keeps a user out. The user's groups are unknown.
func deniesAccess(uid int, path string) (mode os.FileMode, closed bool) {
	info, err := os.Stat(path)
	if err != nil {
		return 0, false
	}
	owns := int(statOf(info).Uid) == uid
	return info.Mode(), !owns && info.Mode()&othersExecute == 0
}
