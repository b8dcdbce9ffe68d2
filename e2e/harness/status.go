package harness

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/proxy/control"
)

// ClientSettings returns the settings of a command that talks to a sidecar.
func ClientSettings(s *Sidecar) []string {
	return []string{"FENCERIDER_SOCKET_DIR=" + filepath.Join(s.Dir, "s"), "FENCERIDER_ADMIN_LISTEN=" + s.Admin}
}

// RunSocketCommand runs a command that has no setting but the sidecar's socket.
func RunSocketCommand(s *Sidecar, command string) (int, string) {
	return ExitCode(s.World.Command([]string{"FENCERIDER_SOCKET_DIR=" + s.Dir + "/s", "FENCERIDER_VALKEY_URL=", "FENCERIDER_POLICY_FILE="}, strings.Fields(command)...))
}

// WaitForCommandOutput repeats a command beside a sidecar until its output has all texts, and returns that output with single spaces.
func WaitForCommandOutput(s *Sidecar, command string, texts ...string) (out string) {
	t := s.World.T
	t.Helper()
	defer func() { t.Logf("%s: %s", command, out) }()
	leasetest.Eventually(t, fmt.Sprintf("%s prints %q", command, texts), func() bool {
		_, out = RunSocketCommand(s, command)
		out = strings.Join(strings.Fields(out), " ")
		return !slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(out, text) })
	})
	return out
}

// ProcessLabel is how `why` begins to name a sidecar.
func ProcessLabel(s *Sidecar) string {
	host, _ := os.Hostname()
	return fmt.Sprintf("%s (pid %d", host, s.Cmd.Process.Pid)
}

// StatusHas reports whether the output of `fencerider status` contains a text.
func StatusHas(s *Sidecar, text string) bool {
	_, out := ExitCode(s.World.Command(ClientSettings(s), "status"))
	return strings.Contains(out, text)
}

// WaitForJobStatus waits until `fencerider status` has a text.
func WaitForJobStatus(s *Sidecar, text string) {
	s.World.T.Helper()
	leasetest.Eventually(s.World.T, "the status says "+text, func() bool { return StatusHas(s, text) })
}

// StatusOfSidecar returns a sidecar's decoded status.
func StatusOfSidecar(t *testing.T, s *Sidecar) (status control.Status) {
	t.Helper()
	require.NoError(t, json.Unmarshal([]byte(s.StatusJSON(t)), &status))
	return status
}

// StatusLease returns the lease that the sidecar's status shows.
func StatusLease(s *Sidecar) map[string]any {
	s.World.T.Helper()
	e := WaitForEvent(s.World.T, s.Events(), "snapshot")
	ls, _ := e["leases"].([]any)
	if len(ls) != 1 {
		s.World.T.Fatalf("snapshot: %v", e)
	}
	l, _ := ls[0].(map[string]any)
	return l
}
