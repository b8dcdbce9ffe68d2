package dev

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"time"

	"github.com/gofrs/flock"
)

const (
	// maxRuns limits how many `fencerider dev` sessions one user can run at the same time.
	maxRuns = 99
	// maxHomePathLen is the maximum length of a [Home] path. It leaves space for a socket's name
	// within the limit on Unix socket paths, which is 107 bytes on Linux and 103 on macOS.
	maxHomePathLen = len(syscall.RawSockaddrUnix{}.Path) - 1 - len("/99/control.sock")
	// SettingsFile is the name of the env file in a dev session's directory. Other commands read it
	// to connect to that session.
	SettingsFile = "env"
	// runLock is the name of the lock file that a dev session holds while it uses its directory.
	runLock = "run.lock"
)

// Home is the per-user state directory of `fencerider dev`. It contains the private lease store's
// files, and a numbered subdirectory for each dev session.
type Home string

// HomeOf returns the user's [Home], based on the environment. It prefers XDG_STATE_HOME, then HOME,
// and falls back to the temporary directory.
func HomeOf(getenv func(name string) string) Home {
	if dir := getenv("XDG_STATE_HOME"); filepath.IsAbs(dir) {
		return Home(filepath.Join(dir, "fencerider"))
	}
	const writable = 2
	if dir := getenv("HOME"); filepath.IsAbs(dir) && syscall.Access(dir, writable) == nil {
		return Home(filepath.Join(dir, ".local", "state", "fencerider"))
	}
	return Home(filepath.Join(os.TempDir(), "fencerider-"+strconv.Itoa(os.Getuid())))
}

func (h Home) path(name string) string { return filepath.Join(string(h), name) }

// isPrivate reports whether h is a directory that the current user owns and no other user can write
// to.
func (h Home) isPrivate() bool {
	info, err := os.Lstat(string(h))
	if err != nil {
		return false
	}
	stat, ok := info.Sys().(*syscall.Stat_t)
	return ok && info.IsDir() && int(stat.Uid) == os.Getuid() && info.Mode().Perm()&0o022 == 0
}

// Claim locks and returns the first numbered subdirectory that no other dev session is using. Call
// release to unlock it.
func (h Home) Claim() (dir string, release func(), err error) {
	const remedy = "set XDG_STATE_HOME to another directory"
	if len(h) > maxHomePathLen {
		return "", nil, fmt.Errorf("the path %s is longer than %d bytes, which is too long for Unix sockets; %s", h, maxHomePathLen, remedy)
	}
	if err := os.MkdirAll(string(h), 0o700); err != nil {
		return "", nil, fmt.Errorf("%w; %s", err, remedy)
	}
	if !h.isPrivate() {
		return "", nil, fmt.Errorf("%s must be a directory that this user owns and other users cannot write to; %s", h, remedy)
	}
	for n := 1; n <= maxRuns; n++ {
		dir = h.path(strconv.Itoa(n))
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return "", nil, err
		}
		lock := flock.New(filepath.Join(dir, runLock))
		if free, err := lock.TryLock(); err != nil || free {
			return dir, func() { _ = lock.Close() }, err
		}
	}
	return "", nil, fmt.Errorf("%d dev sidecars are already running in %s, which is the maximum; stop one of them", maxRuns, h)
}

// IsRun reports whether the socket directory dir belongs to a `fencerider dev` session.
func IsRun(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, runLock))
	return err == nil
}

// Runs returns the dev session directories that contain the named file, ordered by that file's
// modification time, newest first.
func (h Home) Runs(file string) []string {
	if !h.isPrivate() {
		return nil
	}
	var dirs []string
	changed := map[string]time.Time{}
	for n := 1; n <= maxRuns; n++ {
		dir := h.path(strconv.Itoa(n))
		if info, err := os.Stat(filepath.Join(dir, file)); err == nil {
			dirs, changed[dir] = append(dirs, dir), info.ModTime()
		}
	}
	slices.SortStableFunc(dirs, func(a, b string) int { return changed[b].Compare(changed[a]) })
	return dirs
}
