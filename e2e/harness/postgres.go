package harness

import (
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// Postgres starts a PostgreSQL server for this test, using Debian's binaries, and returns its URL.
func Postgres(t testing.TB) string {
	t.Helper()
	installed, _ := filepath.Glob("/usr/lib/postgresql/*/bin/initdb")
	if len(installed) == 0 {
		leasetest.SkipOrFail(t, "PostgreSQL")
	}
	dir, err := os.MkdirTemp("", "pg") //nolint:usetesting // the server may run as another user, who can't access t.TempDir
	require.NoError(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })

	// PostgreSQL refuses to run as root.
	user := &syscall.SysProcAttr{}
	if os.Getuid() == 0 {
		const nobody = 65534
		user.Credential = &syscall.Credential{Uid: nobody, Gid: nobody}
		require.NoError(t, os.Chown(dir, nobody, nobody))
	}
	command := func(name string, args ...string) *exec.Cmd {
		cmd := exec.Command(filepath.Join(filepath.Dir(installed[0]), name), append(args, "-D", dir)...)
		cmd.Dir, cmd.SysProcAttr = dir, user
		return cmd
	}
	MustRun(t, command("initdb", "--no-sync", "--no-locale", "--auth=trust", "--username=shop"))

	address := FreeAddr(t)
	host, port, _ := net.SplitHostPort(address)
	server, log := command("postgres", "-F", "-h", host, "-p", port, "-k", ""), &Output{}
	server.Stderr = log
	require.NoError(t, server.Start())
	t.Cleanup(func() { _ = server.Process.Signal(syscall.SIGINT); _ = server.Wait() })
	leasetest.Eventually(t, "PostgreSQL has started", func() bool { return strings.Contains(log.String(), "ready to accept") })
	return "postgresql://shop@" + address + "/postgres"
}
