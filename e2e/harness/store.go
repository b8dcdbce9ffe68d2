package harness

import (
	"context"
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

// DedicatedStore is a Valkey that only one test uses. The test can kill it and change its data.
type DedicatedStore struct {
	T    testing.TB
	Addr string
	Dir  string
	Args []string
	env  []string
	// Wrap is shell code that runs before the server starts.
	Wrap string
	// clock is the file that sets the server's clock, see [DedicatedStore.EnableFakeClock].
	clock string
	Cmd   *exec.Cmd
}

// NewStore starts a durable lease store, unless args make it volatile.
func NewStore(t testing.TB, args ...string) *DedicatedStore {
	t.Helper()
	s := PrepareStore(t, args...)
	s.Start()
	return s
}

// PrepareStore returns a lease store that is not started yet.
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

// EnableFakeClock gives the server a clock that [DedicatedStore.SetClock] can change. Call it before the start.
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

// SetClock sets the server's clock. The text is a number of seconds to add to the real time, or "="
// and the second at which the clock stops.
func (s *DedicatedStore) SetClock(text string) { s.T.Helper(); MustWrite(s.T, s.clock, text) }

// Start starts the server, also after it was killed.
func (s *DedicatedStore) Start() {
	s.T.Helper()
	server := leasetest.Service(s.T, "FENCERIDER_TEST_VALKEY_SERVER")
	s.Cmd = exec.Command(server, s.Args...)
	if s.Wrap != "" {
		s.Cmd = exec.Command("/bin/sh", append([]string{"-c", s.Wrap + ` exec "$0" "$@"`, server}, s.Args...)...)
	}
	s.Cmd.Env = append(os.Environ(), s.env...)
	// Wait returns when nobody holds the output any more: neither the server nor a child of it that
	// still writes a file into its folder.
	s.Cmd.Stdout = io.Discard
	require.NoError(s.T, s.Cmd.Start())
	leasetest.Eventually(s.T, "the lease store answers", func() bool { return s.Try("PING") == nil })
}

// Kill ends the server with SIGKILL.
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

// World creates a world on this lease store.
func (s *DedicatedStore) World(settings ...string) *World {
	s.T.Helper()
	return NewWorldOn(s.T, s.URL(), s.URL(), settings...)
}

// WorldWithBuild creates a world on this lease store whose namespace is initialized by the given build.
func (s *DedicatedStore) WorldWithBuild(build string) *World {
	s.T.Helper()
	return worldOn(s.T, build, s.URL(), s.URL())
}

// WorldWithFormat is World with a namespace of an earlier format.
func (s *DedicatedStore) WorldWithFormat(format int) *World {
	s.T.Helper()
	w := s.World()
	s.Do("FLUSHALL")
	_, err := w.Store.Init(s.T.Context(), valkeystore.InitOptions{Shards: 2, Format: format})
	require.NoError(s.T, err)
	return w
}

// Client opens a new connection.
func (s *DedicatedStore) Client() (valkey.Client, error) {
	return valkey.NewClient(valkey.ClientOption{
		InitAddress: []string{s.Addr}, DisableCache: true, ForceSingleClient: true, DisableRetry: true, Dialer: net.Dialer{Timeout: time.Second},
		ConnWriteTimeout: 2 * time.Second,
	})
}

// Try runs a command and returns its error.
func (s *DedicatedStore) Try(args ...string) error {
	c, err := s.Client()
	if err != nil {
		return err
	}
	defer c.Close()
	return c.Do(context.Background(), c.B().Arbitrary(args...).Build()).Error()
}

// Do runs a command, and fails the test when it fails.
func (s *DedicatedStore) Do(args ...string) {
	s.T.Helper()
	err := s.Try(args...)
	if err != nil {
		require.True(s.T, valkey.IsValkeyNil(err), "valkey.IsValkeyNil(err) is false: %v: %v", args, err)
	}
}

// Restart kills the server and starts it again with its data.
func (s *DedicatedStore) Restart() {
	s.T.Helper()
	s.Kill()
	s.Start()
}

// BackupAndRestart restarts the server, and copies its data to a folder meanwhile.
func (s *DedicatedStore) BackupAndRestart() string {
	s.T.Helper()
	s.Kill()
	defer s.Start()
	return s.Backup()
}

// Backup copies the data of the server to a folder. The server must not rewrite its files meanwhile.
func (s *DedicatedStore) Backup() string {
	s.T.Helper()
	to := s.T.TempDir()
	CopyTree(s.T, filepath.Join(s.Dir, "appendonlydir"), filepath.Join(to, "appendonlydir"))
	return to
}

// Restore restarts the server with older data from a folder.
func (s *DedicatedStore) Restore(from string) {
	s.T.Helper()
	s.Kill()
	defer s.Start()
	require.NoError(s.T, os.RemoveAll(filepath.Join(s.Dir, "appendonlydir")))
	CopyTree(s.T, filepath.Join(from, "appendonlydir"), filepath.Join(s.Dir, "appendonlydir"))
}

// CopyTree copies a folder.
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

// DoString runs a command whose answer is a text.
func (s *DedicatedStore) DoString(args ...string) (string, error) {
	c, err := s.Client()
	if err != nil {
		return "", err
	}
	defer c.Close()
	return c.Do(context.Background(), c.B().Arbitrary(args...).Build()).ToString()
}

// Time returns the server's time.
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
