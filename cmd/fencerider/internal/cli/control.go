package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/starintel/fencerider/cmd/fencerider/internal/usage"
	"github.com/starintel/fencerider/config"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/control"
)

// controlTimeout is the timeout for one request to the sidecar's control socket.
const controlTimeout = 10 * time.Second

// callSidecar sends one request to the sidecar's control socket and returns the HTTP status. It
// decodes the JSON response into out regardless of the status.
func callSidecar(ctx context.Context, environ []string, method, path string, body, out any) (int, error) {
	c, err := config.LoadPartial(environ)
	if err != nil {
		return 0, err
	}
	socket := controlSocket(c)
	ctx, cancel := context.WithTimeout(ctx, controlTimeout)
	defer cancel()
	client := control.Client{Socket: socket}
	status, raw, err := client.Do(ctx, method, path, body)
	if status == 0 {
		nobody := "No sidecar is listening at " + socket + "; start the sidecar, or set FENCERIDER_SOCKET_DIR to its socket directory"
		return 0, userError("reach the sidecar", &leaseclient.Error{
			Code: leaseclient.CodeUnavailable, Op: "ask the sidecar", Err: err,
			Detail: cmp.Or(client.AccessDeniedHint(err), nobody),
		})
	}
	if err == nil && out != nil {
		err = json.Unmarshal(raw, out)
	}
	if err != nil {
		return 0, userError("read the sidecar's response", err)
	}
	return status, nil
}

// reloadCommand builds `fencerider reload`, which makes the sidecar reread its policy and
// certificates.
func reloadCommand(environ []string) *cobra.Command {
	var allowKeyChange bool
	cmd := &cobra.Command{
		Use: "reload", Short: "Reload the local sidecar's policy and certificates", Args: noArgs,
		Long: "Makes the local sidecar reread its policy file and TLS certificates, as SIGHUP does, and reports\n" +
			"whether each file changed. If a file is invalid, the command reports the error and the sidecar\n" +
			"continues to use the previous version. Connections stay open. Changes to API keys take effect\n" +
			"without a reload.\n\n" +
			"The sidecar refuses a policy that changes the key of jobs that it has received, because a misspelled\n" +
			"key lets jobs run without a lease. To change a key on purpose, use --allow-key-change, as described\n" +
			"in docs/maintenance.md#change-the-key-of-jobs.\n\n" +
			"The command reloads only one sidecar. It lists the other sidecars on the same queues that are still\n" +
			"using the previous policy, so that you can reload them too.\n\n" +
			"See docs/runbook.md#a-reload-changes-nothing.",
		Example: "  fencerider reload\n" +
			"  fencerider reload --allow-key-change",
		RunE: func(cmd *cobra.Command, _ []string) error {
			path := fmt.Sprintf("/reload?%s=%t", control.AllowKeyChangeParam, allowKeyChange)
			var response control.Reload
			if _, err := callSidecar(cmd.Context(), environ, http.MethodPost, path, nil, &response); err != nil {
				return err
			}
			if len(response.Reloaded) == 0 {
				fmt.Fprintln(cmd.OutOrStdout(), "nothing to reload: the sidecar has no policy file or certificate configured")
			}
			var failed error
			for _, r := range response.Reloaded {
				if r.OK {
					showReloaded(cmd.OutOrStdout(), r)
				} else {
					failed = errors.Join(failed, fmt.Errorf("%s was not reloaded, "+
						"so the previous version is still in use: %s", r.Name, r.Reason))
				}
				for _, warning := range r.Warnings {
					printf(cmd.ErrOrStderr(), "warning: %s\n", warning)
				}
			}
			if failed != nil {
				return usage.Wrap(failed)
			}
			return nil
		},
	}
	cmd.Flags().BoolVar(&allowKeyChange, "allow-key-change", false, "apply the policy even if it changes the key of jobs that the sidecar has received")
	return cmd
}

// showReloaded reports that a file was reloaded, and whether its content changed.
func showReloaded(out io.Writer, r control.Reloaded) {
	printf(out, "%s: reloaded\n", r.Name)
	switch {
	case r.Changed == nil:
	case *r.Changed:
		fmt.Fprintln(out, "  the content has changed")
	default:
		fmt.Fprintln(out, "  the content has not changed; if you edited the file, see docs/runbook.md#a-reload-changes-nothing")
	}
}

// passiveCommand builds `fencerider passive`, which takes a sidecar out of service or returns it to
// service.
func passiveCommand(environ []string) *cobra.Command {
	var off bool
	cmd := &cobra.Command{
		Use: "passive", Short: "Stop the local sidecar from taking new work", Args: noArgs,
		Long: "Drains the local sidecar, for example before a restart. A passive sidecar acquires no new leases,\n" +
			"reports that it isn't ready, and notifies its workers not to start new work. So that running jobs\n" +
			"can finish, the sidecar still renews the leases that it holds, and accepts writes that use them.\n\n" +
			"Use --off to return the sidecar to service.",
		Example: "  fencerider passive\n" +
			"  fencerider passive --off",
		RunE: func(cmd *cobra.Command, _ []string) error {
			path, word := "/passive", "passive"
			if off {
				path, word = "/active", "active"
			}
			if _, err := callSidecar(cmd.Context(), environ, http.MethodPost, path, nil, nil); err != nil {
				return err
			}
			printf(cmd.OutOrStdout(), "the sidecar is %s\n", word)
			return nil
		},
	}
	cmd.Flags().BoolVar(&off, "off", false, "return the sidecar to service, so that it takes new work again")
	return cmd
}

// logLevelCommand builds `fencerider log-level`, which shows or changes the log level of a running
// sidecar.
func logLevelCommand(environ []string) *cobra.Command {
	return &cobra.Command{
		Use: "log-level [debug|info|warn|error]", Short: "Show or change the local sidecar's log level",
		Example: "  fencerider log-level\n" +
			"  fencerider log-level debug",
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) == 1 {
				args[0] = strings.ToLower(args[0])
				if args[0] == "warning" {
					args[0] = "warn"
				}
			}
			if len(args) > 1 || len(args) == 1 && !slices.Contains([]string{"debug", "info", "warn", "error"}, args[0]) {
				return usage.Errorf("log-level takes one level: debug, info, warn or error")
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			method, body := http.MethodGet, any(nil)
			if len(args) == 1 {
				method, body = http.MethodPut, map[string]string{"level": args[0]}
			}
			var response struct {
				Level string `json:"level"`
				Error string `json:"error"`
			}
			code, err := callSidecar(cmd.Context(), environ, method, "/log-level", body, &response)
			if err != nil {
				return err
			}
			if code != http.StatusOK {
				return usage.Errorf("the sidecar refused the request: %s", response.Error)
			}
			fmt.Fprintln(cmd.OutOrStdout(), response.Level)
			return nil
		},
	}
}

// quitCommand builds `fencerider quit`, which shuts a sidecar down gracefully.
func quitCommand(environ []string) *cobra.Command {
	return &cobra.Command{
		Use: "quit", Short: "Shut the local sidecar down gracefully", Args: noArgs,
		Long: "Starts a graceful shutdown of the local sidecar, as SIGTERM does, and returns without waiting for it\n" +
			"to finish. Under `fencerider exec` and `fencerider dev`, the worker is given the --grace period to\n" +
			"exit. Its leases stay valid during that time.",
		Example: "  fencerider quit",
		RunE: func(cmd *cobra.Command, _ []string) error {
			_, err := callSidecar(cmd.Context(), environ, http.MethodPost, "/quitquitquit", nil, nil)
			return err
		},
	}
}
