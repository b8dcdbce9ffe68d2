package harness

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/valkey-io/valkey-go"

	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
)

// DedicatedStore is a Valkey server that only one test uses, so that test can kill it and tamper
// with its data.
type DedicatedStore struct {
	T    testing.TB
	Addr string
	Dir  string
	Args []string
	env  []string
	// Wrap, if set, is shell code that runs just before the server, in the shell that then executes
	// the server.
	Wrap string
	// clock is the path of the file that controls the server's fake clock. See
	// [DedicatedStore.EnableFakeClock].
	clock string
	Cmd   *exec.Cmd
}

// NewStore starts a Valkey server that syncs every write to disk. args are extra command-line
// arguments, which can override that default.
func NewStore(t testing.TB, args ...string) *DedicatedStore {
	t.Helper()
	s := PrepareStore(t, args...)
	s.Start()
	return s
}

// PrepareStore is like [NewStore], but doesn't start the server.
func PrepareStore(t testing.TB, args ...string) *DedicatedStore {
	t.Helper()
	leasetest.Service(t, "FENCERIDER_TEST_VALKEY_SERVER")
	s := &DedicatedStore{T: t, Addr: FreeAddr(t), Dir: t.TempDir()}
	_, port, _ := net.SplitHostPort(s.Addr)
	s.Args = append([]string{
		"--bind", "127.0.0.1", "--port", port, "--dir", s.Dir, "--logfile", filepath.Join(s.Dir, "log"), "--save", "",
		"--appendonly", "yes", "--appendfsync", "always",
	}, args...)
	t.Cleanup(s.Kill)
	return s
}

// EnableFakeClock gives the server a fake clock that [DedicatedStore.SetClock] controls. Call it
// before starting the server.
func (s *DedicatedStore) EnableFakeClock() {
	s.T.Helper()
	shim := filepath.Join(s.Dir, "clock.so")
	if out, err := exec.Command("gcc", "-O2", "-Wall", "-Werror", "-shared", "-fPIC", "-o", shim, filepath.Join("e2e", "testdata", "clock.c")).CombinedOutput(); err != nil {
		s.T.Fatalf("build the clock: %v\n%s", err, out)
	}
	s.clock = filepath.Join(s.Dir, "clock")
	s.SetClock("0")
	s.env = []string{"LD_PRELOAD=" + shim, "TEST_CLOCK=" + s.clock}
}

// SetClock sets the server's fake clock. text is either an offset from the real time in seconds, or
// "=" followed by a Unix time at which to freeze the clock.
func (s *DedicatedStore) SetClock(text string) { s.T.Helper(); MustWrite(s.T, s.clock, text) }

// Start starts the server and waits until it responds. It can also restart a server that was
// killed.
func (s *DedicatedStore) Start() {
	s.T.Helper()
	server := leasetest.Service(s.T, "FENCERIDER_TEST_VALKEY_SERVER")
	s.Cmd = exec.Command(server, s.Args...)
	if s.Wrap != "" {
		s.Cmd = exec.Command("/bin/sh", append([]string{"-c", s.Wrap + ` exec "$0" "$@"`, server}, s.Args...)...)
	}
	s.Cmd.Env = append(os.Environ(), s.env...)
	// Setting Stdout creates a pipe, and Cmd.Wait blocks until every process has closed that pipe.
	// Kill therefore also waits for any forked child of the server that is still writing to the
	// data directory.
	s.Cmd.Stdout = io.Discard
	require.NoError(s.T, s.Cmd.Start())
	leasetest.Eventually(s.T, "the lease store answers", s.ping)
}

// ping returns nil if the server responds. Otherwise the error includes the end of the server's
// log, which is the only record of why a server didn't start.
func (s *DedicatedStore) ping() error {
	err := s.Try("PING")
	if err == nil {
		return nil
	}
	log, readErr := os.ReadFile(filepath.Join(s.Dir, "log"))
	if readErr != nil {
		return errors.Join(err, readErr)
	}
	return fmt.Errorf("%w; the server's log ends with:\n%s", err, log[max(0, len(log)-4096):])
}

// Kill sends SIGKILL to the server and waits for it to exit.
func (s *DedicatedStore) Kill() {
	if s.Cmd != nil {
		_ = s.Cmd.Process.Signal(syscall.SIGCONT)
		_ = s.Cmd.Process.Kill()
		_ = s.Cmd.Wait()
		s.Cmd = nil
	}
}

// URL returns the server's URL.
func (s *DedicatedStore) URL() *url.URL { return &url.URL{Scheme: "valkey", Host: s.Addr} }

// World creates a test fixture that uses this server as its lease store.
func (s *DedicatedStore) World(settings ...string) *World {
	s.T.Helper()
	return NewWorldOn(s.T, s.URL(), s.URL(), settings...)
}

// WorldWithBuild creates a test fixture that uses this server as its lease store. The named build
// initializes the fixture's namespace.
func (s *DedicatedStore) WorldWithBuild(build string) *World {
	s.T.Helper()
	return worldOn(s.T, build, s.URL(), s.URL())
}

// WorldWithFormat is like [DedicatedStore.World], but initializes the namespace with the given,
// older storage format.
func (s *DedicatedStore) WorldWithFormat(format int) *World {
	s.T.Helper()
	w := s.World()
	s.Do("FLUSHALL")
	_, err := w.Store.Init(s.T.Context(), valkeystore.InitOptions{Shards: 2, Format: format})
	require.NoError(s.T, err)
	return w
}

// Client opens a new connection to the server.
func (s *DedicatedStore) Client() (valkey.Client, error) {
	return valkey.NewClient(valkey.ClientOption{
		InitAddress: []string{s.Addr}, DisableCache: true, ForceSingleClient: true, DisableRetry: true, Dialer: net.Dialer{Timeout: time.Second},
		ConnWriteTimeout: 2 * time.Second,
	})
}

// Try runs a Valkey command and returns its error, if any.
func (s *DedicatedStore) Try(args ...string) error {
	c, err := s.Client()
	if err != nil {
		return err
	}
	defer c.Close()
	return c.Do(context.Background(), c.B().Arbitrary(args...).Build()).Error()
}

// Do runs a Valkey command, and fails the test if the command fails. A nil reply isn't a failure.
func (s *DedicatedStore) Do(args ...string) {
	s.T.Helper()
	err := s.Try(args...)
	if err != nil {
		require.True(s.T, valkey.IsValkeyNil(err), "valkey.IsValkeyNil(err) is false: %v: %v", args, err)
	}
}

// Restart kills the server and starts it again with its existing data.
func (s *DedicatedStore) Restart() {
	s.T.Helper()
	s.Kill()
	s.Start()
}

// BackupAndRestart kills the server, backs up its data and starts it again. It returns the backup
// directory.
func (s *DedicatedStore) BackupAndRestart() string {
	s.T.Helper()
	s.Kill()
	defer s.Start()
	return s.Backup()
}

// Backup copies the server's append-only files to a new directory, and returns that directory. The
// server must not rewrite those files during the copy.
func (s *DedicatedStore) Backup() string {
	s.T.Helper()
	to := s.T.TempDir()
	CopyTree(s.T, filepath.Join(s.Dir, "appendonlydir"), filepath.Join(to, "appendonlydir"))
	return to
}

// Restore kills the server, replaces its data with the backup in the directory from, and starts the
// server again.
func (s *DedicatedStore) Restore(from string) {
	s.T.Helper()
	s.Kill()
	defer s.Start()
	require.NoError(s.T, os.RemoveAll(filepath.Join(s.Dir, "appendonlydir")))
	CopyTree(s.T, filepath.Join(from, "appendonlydir"), filepath.Join(s.Dir, "appendonlydir"))
}

// CopyTree copies a directory recursively, and sets the mode of each copied file to 0600.
func CopyTree(t testing.TB, from, to string) {
	t.Helper()
	require.NoError(t, os.CopyFS(to, os.DirFS(from)))
	err := filepath.WalkDir(to, func(path string, d fs.DirEntry, err error) error {
		if err == nil && !d.IsDir() {
			return os.Chmod(path, 0o600)
		}
		return err
	})
	require.NoError(t, err)
}

// DoString runs a Valkey command and returns its string reply.
func (s *DedicatedStore) DoString(args ...string) (string, error) {
	c, err := s.Client()
	if err != nil {
		return "", err
	}
	defer c.Close()
	return c.Do(context.Background(), c.B().Arbitrary(args...).Build()).ToString()
}

// Time returns the current time according to the server's clock.
func (s *DedicatedStore) Time() (time.Time, error) {
	c, err := s.Client()
	if err != nil {
		return time.Time{}, err
	}
	defer c.Close()
	v, err := c.Do(context.Background(), c.B().Time().Build()).AsIntSlice()
	if err != nil || len(v) != 2 {
		return time.Time{}, fmt.Errorf("time of the lease store: %w", err)
	}
	return time.Unix(v[0], v[1]*1000), nil
}
