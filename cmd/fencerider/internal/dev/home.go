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
	// maxRuns bounds the sidecars that one user runs at a time.
	maxRuns = 99
	// maxHomePathLen leaves room for a socket's name in the bytes that its path may have: 107 on Linux, and 103 on macOS.
	maxHomePathLen = len(syscall.RawSockaddrUnix{}.Path) - 1 - len("/99/control.sock")
	// SettingsFile is the env file in a run's directory with which other commands find that run.
	SettingsFile = "env"
	// runLock is locked while a run uses its directory.
	runLock = "run.lock"
)

// Home is the directory with the private lease store, and with a numbered directory for each run.
type Home string

// HomeOf returns the home of the user with an environment.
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

// isPrivate reports whether the home is a directory in which no other user can have put anything.
func (h Home) isPrivate() bool {
	info, err := os.Lstat(string(h))
	if err != nil {
		return false
	}
	stat, ok := info.Sys().(*syscall.Stat_t)
	return ok && info.IsDir() && int(stat.Uid) == os.Getuid() && info.Mode().Perm()&0o022 == 0
}

// Claim returns the first directory that no other run uses.
func (h Home) Claim() (dir string, release func(), err error) {
	const remedy = "set XDG_STATE_HOME to another directory"
	if len(h) > maxHomePathLen {
		return "", nil, fmt.Errorf("%s is longer than %d bytes, too long for sockets; %s", h, maxHomePathLen, remedy)
	}
	if err := os.MkdirAll(string(h), 0o700); err != nil {
		return "", nil, fmt.Errorf("%w; %s", err, remedy)
	}
	if !h.isPrivate() {
		return "", nil, fmt.Errorf("%s must be a directory of this user that others cannot write; %s", h, remedy)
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
	return "", nil, fmt.Errorf("%d sidecars run in %s already", maxRuns, h)
}

// IsRun reports whether a directory of sockets is that of a run of dev.
func IsRun(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, runLock))
	return err == nil
}

// Runs returns the directories of the runs that have a file, the one with the newest file first.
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
