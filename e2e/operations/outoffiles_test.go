package operations

import (
	"net"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestSidecarSurvivesFileDescriptorExhaustion(t *testing.T) {
	t.Parallel()
	s := harness.NewWorld(t).StartWithLease("guarded", "x", "FENCERIDER_TTL_DEFAULT=30s")
	s.WaitReady()
	var usual unix.Rlimit
	pid := s.Cmd.Process.Pid
	require.NoError(t, unix.Prlimit(pid, unix.RLIMIT_NOFILE, nil, &usual))
	require.NoError(t, unix.Prlimit(pid, unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: 3, Max: usual.Max}, nil))

	for _, l := range []struct{ name, network, address string }{
		{"amqp", "tcp", s.AMQP},
		{"couch", "tcp", s.Couch},
		{"events", "unix", filepath.Join(s.Dir, "s", "events.sock")},
	} {
		c, err := net.Dial(l.network, l.address)
		require.NoError(t, err)
		leasetest.Eventually(t, "the log names the listener "+l.name, func() bool {
			require.NotContains(t, s.Logs(), "cannot continue")
			return strings.Contains(s.Logs(), `have run out; retrying","listener":"`+l.name)
		})
		require.NoError(t, c.Close())
	}

	require.NoError(t, unix.Prlimit(pid, unix.RLIMIT_NOFILE, &usual, nil))
	require.Len(t, snapshot(s)["leases"], 1)
	s.MustPut("x", `{}`)
	s.Worker().MustPublish("after")
}
