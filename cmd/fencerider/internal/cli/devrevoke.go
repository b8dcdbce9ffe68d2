package cli

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/starintel/fencerider/cmd/fencerider/internal/dev"
	"github.com/starintel/fencerider/config"
)

// devRevokeCommand builds `fencerider dev revoke`, which revokes the leases held by running
// `fencerider dev` processes.
func devRevokeCommand(environ []string) *cobra.Command {
	return &cobra.Command{
		Use: "revoke", Short: "Revoke the leases that `fencerider dev` holds, to test how the worker reacts", Args: noArgs,
		Long: "Revokes the leases held by all of your running `fencerider dev` processes, so that you can see how\n" +
			"the worker handles losing a lease. If no lease is held, the sidecar waits for the worker's next\n" +
			"write. It revokes that write's lease just before it checks the write.",
		Example: "  fencerider dev revoke",
		RunE: func(cmd *cobra.Command, _ []string) error {
			dirs := devHome(environ).Runs("control.sock")
			if dir := config.Lookup(environ, config.Prefix+"SOCKET_DIR"); dir != "" {
				dirs = []string{dir}
			}
			runs, revoked, err := requestRevoke(cmd.Context(), cmd.OutOrStdout(), dirs, dev.Revocation{HeldAt: time.Now()})
			if err != nil || revoked {
				return err
			}
			ticketDir, err := filepath.Abs(runs[0])
			if err == nil {
				err = os.WriteFile(filepath.Join(ticketDir, dev.TicketFile), nil, 0o600)
			}
			if err == nil {
				_, _, err = requestRevoke(cmd.Context(), cmd.OutOrStdout(), runs, dev.Revocation{TicketDir: ticketDir})
			}
			if err == nil {
				fmt.Fprintln(cmd.OutOrStdout(), "no lease is currently held; the lease of the next write will be revoked")
			}
			return err
		},
	}
}

// requestRevoke sends a revocation request to the `fencerider dev` process in each socket
// directory, and prints the keys whose leases were revoked. It returns the directories of the
// processes that responded, or an error if none did.
func requestRevoke(ctx context.Context, out io.Writer, dirs []string, r dev.Revocation) (runs []string, revoked bool, failed error) {
	for _, dir := range dirs {
		var response dev.Revoked
		status, err := callSidecar(ctx, []string{config.Prefix + "SOCKET_DIR=" + dir}, http.MethodPost, dev.RevokePath, r, &response)
		switch {
		case err != nil, status == http.StatusNotFound:
			continue // The socket is stale, or belongs to a sidecar that dev didn't start.
		case status != http.StatusOK:
			failed = unavailableError("revoke the leases", "the lease store is not responding")
		case len(response.Targets) > 0:
			revoked = true
			fmt.Fprintln(out, "revoked the lease of", strings.Join(response.Targets, ", "))
		}
		runs = append(runs, dir)
	}
	if len(runs) == 0 {
		return nil, false, unavailableError("revoke the leases", "no `fencerider dev` process is running for this user")
	}
	return runs, revoked, failed
}
