package app

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/cmd/fencerider/internal/usage"
	"github.com/starintel/fencerider/config"
	"github.com/starintel/fencerider/fence/state"
)

// runtimeDir is a directory that contains the sidecar's sockets or its state file. Its ownership
// matters, because the owner can replace those files.
type runtimeDir struct {
	setting, path string
}

func runtimeDirs(c *config.Config) []runtimeDir {
	dirs := []runtimeDir{{config.Prefix + "SOCKET_DIR", c.SocketDir}}
	if c.StateFile != "" && c.StateFile != "off" {
		dirs = append(dirs, runtimeDir{config.Prefix + "STATE_FILE", filepath.Dir(c.StateFile)})
	}
	return dirs
}

// createRuntimeDirs creates the directories for the sockets and the state file. It fails if another
// user may have created one of them in advance to gain control of it.
func createRuntimeDirs(c *config.Config, log *zap.Logger) error {
	created := missingDirs(c.SocketDir)
	for _, f := range runtimeDirs(c) {
		// Create the directory before checking its owner. Otherwise another user could create it
		// between the check and our own attempt.
		failure := os.MkdirAll(f.path, 0o700)
		if err := f.checkOwner(); err != nil {
			return usage.Wrap(err)
		}
		if failure != nil {
			return usage.Errorf("%s: %w; use a directory that this user can write to", f.setting, failure)
		}
		if info, err := os.Stat(f.path); err == nil && ownedByOtherUser(info) {
			log.Warn("a directory belongs to another user, who can replace the sidecar's sockets and state",
				zap.String("setting", f.setting), zap.String("folder", f.path), zap.Uint32("uid", statOf(info).Uid))
		}
	}
	grantWorkerAccess(c, created, log)
	return nil
}

// checkOwner returns an error if the directory or one of its parents belongs to another user and is
// in a world-writable location. Elsewhere, ownership by another user is assumed to be an
// administrator's choice, as with a container volume or a service directory in /run.
func (f runtimeDir) checkOwner() error {
	given, err := filepath.Abs(f.path)
	if err != nil {
		return fmt.Errorf("%s: %w", f.setting, err)
	}
	resolved, _ := filepath.EvalSymlinks(given)
	for _, path := range []string{given, resolved} {
		shared := false
		var parent os.FileInfo
		for _, step := range pathPrefixes(path) {
			info, err := os.Lstat(step)
			if err != nil {
				break
			}
			open := info.IsDir() && info.Mode().Perm()&0o002 != 0
			mounted := parent != nil && statOf(parent).Dev != statOf(info).Dev
			reachable := shared || open && step == path
			if ownedByOtherUser(info) && !mounted && reachable {
				return fmt.Errorf("%s: %s belongs to another user (uid %d), who could replace the sidecar's sockets and state; "+
					"use a directory that this user owns, outside /tmp", f.setting, step, statOf(info).Uid)
			}
			shared, parent = shared || open, info
		}
	}
	return nil
}

// pathPrefixes returns every directory from the root down to the absolute path, including path
// itself. For /a/b it returns /, /a and /a/b.
func pathPrefixes(path string) []string {
	var steps []string
	for ; len(path) > 1; path = filepath.Dir(path) {
		steps = append(steps, path)
	}
	steps = append(steps, "/")
	slices.Reverse(steps)
	return steps
}

func statOf(info os.FileInfo) *syscall.Stat_t {
	stat, _ := info.Sys().(*syscall.Stat_t)
	return stat
}

// ownedByOtherUser reports whether a file belongs neither to this user nor to root.
func ownedByOtherUser(info os.FileInfo) bool {
	uid := int(statOf(info).Uid)
	return uid != 0 && uid != os.Getuid()
}

// statePath returns the path of the state file, or an empty string if the state file is disabled.
func statePath(c *config.Config) string {
	if c.StateFile == "off" {
		return ""
	}
	return cmp.Or(c.StateFile, filepath.Join(c.SocketDir, "state.json"))
}

// openState creates the sidecar's runtime directories and opens the state file. It returns nil if
// the state file is disabled.
func openState(c *config.Config, log *zap.Logger) (*state.File, error) {
	if err := createRuntimeDirs(c, log); err != nil {
		return nil, err
	}
	path := statePath(c)
	if path == "" {
		return nil, nil
	}
	f, err := state.Open(path, c.Namespace)
	if err != nil {
		return nil, usage.Wrap(err)
	}
	if why := f.IgnoreReason(); why != "" {
		log.Warn("ignoring the contents of the state file; leases from before the restart will not be resumed",
			zap.String("file", path), zap.String("why", why))
	}
	return f, nil
}
