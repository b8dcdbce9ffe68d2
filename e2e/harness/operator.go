package harness

import (
	"bytes"
	"encoding/json"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/proxy/audit"
)

// Operator is a world with the operator's API key and an audit file.
type Operator struct {
	*World
	Dir string
}

// WithOperator gives a world's sidecars the operator's API key and an audit file.
func WithOperator(w *World) Operator {
	w.T.Helper()
	o := Operator{World: w, Dir: w.T.TempDir()}
	CreateOperatorKey(w.T, o.Dir)
	w.Settings = append(w.Settings,
		"FENCERIDER_API_KEYS_FILE="+filepath.Join(o.Dir, "keys.json"),
		"FENCERIDER_API_PEPPER_FILE="+filepath.Join(o.Dir, "pepper"),
		"FENCERIDER_AUDIT_FILE="+filepath.Join(o.Dir, "audit"))
	return o
}

// NewOperator returns a world whose rejected jobs go to its queue. Its rule gives up no job of a test.
func NewOperator(t *testing.T, arguments amqp091.Table) Operator {
	t.Helper()
	return WithOperator(WorldWithMaxRequeues(t, 1000, arguments))
}

// CancelLine matches the `fencerider cancel` command that `why` advises.
var CancelLine = regexp.MustCompile(`(?m)^ +fencerider (cancel .*)`)

// Run runs a command with the settings, and no running sidecar.
func (o Operator) Run(words ...string) (int, string) {
	o.T.Helper()
	services := leasetest.Service(o.T, "FENCERIDER_TEST_SERVICES_DIR")
	env := []string{"FENCERIDER_SOCKET_DIR=" + o.Dir, "RABBITMQCTL=deploy/services.sh ctl " + services}
	return ExitCode(o.Command(env, words...))
}

// WithKey adds the operator's API key and further flags to a command.
func (o Operator) WithKey(words []string, flags ...string) []string {
	return slices.Concat(words, flags, []string{"--env-file", filepath.Join(o.Dir, "operator.env")})
}

// Cancel runs a command that `why` has advised, without the check of dead letters.
func (o Operator) Cancel(words []string, flags ...string) (int, string) {
	o.T.Helper()
	return o.Run(o.WithKey(words, append(flags, "--may-delete")...)...)
}

// SuggestedCancelCommand waits until `why order-7` prints the command that cancels, and returns its words.
func (o Operator) SuggestedCancelCommand() (words []string) {
	o.T.Helper()
	leasetest.Eventually(o.T, "why advises a cancellation", func() bool {
		_, out := o.Run("why", "order-7")
		if line := CancelLine.FindStringSubmatch(out); line != nil {
			words = strings.Fields(line[1])
		}
		return words != nil
	})
	return words
}

// AuditEvents returns the code, the principal and the reason of each privileged event.
func (o Operator) AuditEvents() (events []string) {
	o.T.Helper()
	lines, err := os.ReadFile(filepath.Join(o.Dir, "audit"))
	require.NoError(o.T, err)
	for line := range bytes.Lines(lines) {
		var e audit.Event
		if json.Unmarshal(line, &e) == nil && e.EventType.Privileged() {
			events = append(events, strings.Join([]string{string(e.Code), e.PrincipalID, e.Reason}, " "))
		}
	}
	return events
}

// SuggestedRestartCommand waits until `why order-7` prints the command that also restarts the worker, and returns its words.
func (o Operator) SuggestedRestartCommand() []string {
	o.T.Helper()
	words := append(o.SuggestedCancelCommand(), "--restart-worker")
	leasetest.Eventually(o.T, "why advises a restart", func() bool {
		_, out := o.Run("why", "order-7")
		return strings.Contains(out, strings.Join(words, " ")+"\n")
	})
	return words
}
