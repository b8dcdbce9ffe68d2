package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/starintel/fencerider/cmd/fencerider/internal/usage"
	"github.com/starintel/fencerider/config"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/retry"
	"github.com/starintel/fencerider/proxy/control"
)

// waitPollInterval is how often a sidecar is polled while waiting for it to become ready.
const waitPollInterval = 100 * time.Millisecond

// waitCommand builds `fencerider wait`, which blocks until the local sidecar is ready.
func waitCommand(environ []string) *cobra.Command {
	var timeout time.Duration
	cmd := &cobra.Command{
		Use: "wait", Short: "Wait until the local sidecar is ready", Args: noArgs,
		Long: "Polls the local sidecar until it is ready. The sidecar is ready when Valkey is available and CouchDB\n" +
			"and RabbitMQ are reachable. If you configured a single lease for the whole worker, the sidecar must\n" +
			"also hold that lease. Use this command in a worker's entrypoint, or as a health check in an image\n" +
			"without a shell.\n\n" +
			"FENCERIDER_SOCKET_DIR selects the sidecar. If the command can't access the sidecar's control socket,\n" +
			"it queries the sidecar's admin address (FENCERIDER_ADMIN_LISTEN) instead.\n\n" +
			"Exits with 0 when the sidecar is ready, or with 3 if it isn't ready within --max.",
		Example: "  fencerider wait --max 2m",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return waitReady(cmd.Context(), environ, timeout)
		},
	}
	cmd.Flags().DurationVar(&timeout, "max", time.Minute, "maximum time to wait for the sidecar to become ready")
	return cmd
}

// readyURL returns the URL of the readiness probe. It is empty if the admin listener is off.
func readyURL(c *config.Config) string {
	host, port, err := net.SplitHostPort(c.AdminListen)
	if err != nil {
		return ""
	}
	if ip := net.ParseIP(host); host == "" || (ip != nil && ip.IsUnspecified()) {
		host = "127.0.0.1"
	}
	return "http://" + net.JoinHostPort(host, port) + "/readyz"
}

// waitReady polls the local sidecar until it is ready or the timeout expires.
func waitReady(ctx context.Context, environ []string, timeout time.Duration) error {
	c, err := config.LoadPartial(environ)
	if err != nil {
		return err
	}
	socket, admin := controlSocket(c), readyURL(c)
	if _, err := os.Stat(socket); !hasSocketSetting(environ) && (admin != "" || err != nil) {
		socket = ""
	}
	if socket == "" && admin == "" {
		return usage.Errorf("cannot locate the sidecar, because %[1]sADMIN_LISTEN is off and %[1]sSOCKET_DIR is not set; "+
			"set one of them", config.Prefix)
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	last := "no sidecar is responding at " + cmp.Or(socket, admin)
	for {
		switch v := fetchReadiness(ctx, environ, socket, admin); {
		case v.Ready:
			return nil
		case len(v.Checks) > 0:
			last = "the sidecar is not ready: " + failingChecks(v)
		}
		if !retry.Sleep(ctx, waitPollInterval) {
			return userError("wait for the sidecar", &leaseclient.Error{
				Code: leaseclient.CodeUnavailable, Op: "wait", Detail: fmt.Sprintf("after %v, %s", timeout, last),
			})
		}
	}
}

// fetchReadiness gets the sidecar's readiness from the control socket. It falls back to the admin
// listener, because a worker that runs as another user or in another container may not have access
// to the socket. If the sidecar doesn't respond, the result contains no checks.
func fetchReadiness(ctx context.Context, environ []string, socket, admin string) (v control.Readiness) {
	if socket != "" {
		status, err := callSidecar(ctx, environ, http.MethodGet, "/v1/status", nil, &v)
		if status == http.StatusOK || admin == "" {
			return v
		}
		if errors.Is(err, os.ErrNotExist) || errors.Is(err, syscall.ECONNREFUSED) {
			// The sidecar may not have started yet, and a different sidecar may own the admin port.
			// Send the socket directory, so that only the intended sidecar reports ready.
			admin += "?socket_dir=" + url.QueryEscape(filepath.Dir(socket))
		}
	}
	_, raw, _ := control.Client{Base: admin}.Do(ctx, http.MethodGet, "", nil)
	_ = json.Unmarshal(raw, &v) // A missing or unrecognized response leaves v without checks.
	return v
}

// failingChecks returns the failing checks as "name: state, name: state".
func failingChecks(v control.Readiness) string {
	var failing []string
	for _, c := range v.Checks {
		if !c.OK {
			failing = append(failing, c.Name+": "+c.State)
		}
	}
	return strings.Join(failing, ", ")
}
