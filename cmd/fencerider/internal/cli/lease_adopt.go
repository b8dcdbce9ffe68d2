package cli

import (
	"github.com/spf13/cobra"
)

// adoptCommand builds `lease adopt`, which lets the sidecar write under a lease that another
// process acquired.
func (a *leaseFlags) adoptCommand() *cobra.Command {
	var id identityFlags
	var token uint64
	var lockKey, expires, execution, trace string
	cmd := &cobra.Command{
		Use: "adopt LEASE_ID", Short: "Let this sidecar use a lease that another process acquired", Args: requireLeaseID,
		Long: "Verifies a lease that another process acquired, such as a lease that was passed along with a job. If\n" +
			"the command connects through the sidecar's local control socket, the sidecar then accepts writes\n" +
			"that use that lease.\n\n" +
			"Pass --lock-key, --token, --expires, --execution-id and --trace-id exactly as they appear in the\n" +
			"response that the other process received when it acquired the lease.\n\n" +
			"If the lease was acquired by StarIntel (a separate system), omit --lock-key and pass --target and\n" +
			"--token. StarIntel's job message contains the lease ID in extensions.target_lease_id and the token\n" +
			"in extensions.target_fencing_token. After you run this command for a lease that StarIntel acquired,\n" +
			"the sidecar renews that lease.",
		Example: "  fencerider lease adopt LEASE_ID --token 7 --target order-7",
		RunE: func(cmd *cobra.Command, args []string) error {
			body := map[string]any{"lease_id": args[0], "fencing_token": token}
			setNonEmpty(body, "execution_id", execution, "trace_id", trace)
			if lockKey == "" {
				id.addTo(body)
				return a.call(cmd, "/v1/leases/adopt-starintel", body, showLease)
			}
			setNonEmpty(body, "lock_key", lockKey, "expires_at", expires)
			return a.call(cmd, "/v1/leases/adopt", body, showLease)
		},
	}
	f := cmd.Flags()
	id.register(f)
	f.Uint64Var(&token, "token", 0, "fencing token of the lease")
	f.StringVar(&lockKey, "lock-key", "", "lock key from the acquire response; replaces --target and the other identity flags")
	f.StringVar(&expires, "expires", "", "expiry time from the acquire response")
	f.StringVar(&execution, "execution-id", "", "execution ID of the lease")
	f.StringVar(&trace, "trace-id", "", "trace ID of the lease")
	return cmd
}
