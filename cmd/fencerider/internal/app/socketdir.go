package app

import (
	"os"
	"path/filepath"
	"slices"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/config"
)

// These permission bits allow the group and other users to enter a directory, but not to list it.
const (
	groupExecute  os.FileMode = 0o010
	othersExecute os.FileMode = 0o001
)

// missingDirs returns the directories that don't exist yet among path and its ancestors.
func missingDirs(path string) []string {
	absolute, _ := filepath.Abs(path) // createRuntimeDirs reports this error.
	return slices.DeleteFunc(pathPrefixes(absolute), exists)
}

// grantWorkerAccess lets the worker's user enter the socket directory and any parent directories
// that the sidecar created. The umask or a previous start may have left them too restrictive. Other
// parent directories may protect unrelated files, so if one of them blocks the worker,
// grantWorkerAccess only logs a warning.
func grantWorkerAccess(c *config.Config, created []string, log *zap.Logger) {
	if c.WorkerUID == 0 {
		return
	}
	// Chmod errors are ignored here, because the loop below warns about any directory that is still
	// inaccessible.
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
			log.Warn("a directory's permissions may prevent the worker's user (FENCERIDER_WORKER_UID) from reaching the sockets; "+
				"run `chmod go+x` on it, or choose another FENCERIDER_SOCKET_DIR",
				zap.String("folder", path), zap.Int("uid", c.WorkerUID))
		}
	}
}

// deniesAccess returns the mode of the directory at path, and whether that mode prevents the user
// uid from entering. Group permissions are ignored, because the user's groups are unknown.
func deniesAccess(uid int, path string) (mode os.FileMode, closed bool) {
	info, err := os.Stat(path)
	if err != nil {
		return 0, false
	}
	owns := int(statOf(info).Uid) == uid
	return info.Mode(), !owns && info.Mode()&othersExecute == 0
}
