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
		Use: "adopt LEASE_ID", Short: "Work under a lease that came with a job", Args: requireLeaseID,
		Long: "Verifies a lease that another process has acquired. Over the control socket, writes\n" +
			"through this sidecar are accepted under it from then on. Name --lock-key, --token,\n" +
			"--expires, --execution-id and --trace-id as the acquirer's answer has them. For a lease\n" +
			"of StarIntel, name its target and --token: extensions.target_lease_id and\n" +
			"extensions.target_fencing_token of the message. The sidecar renews it.",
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
	f.Uint64Var(&token, "token", 0, "its fencing token")
	f.StringVar(&lockKey, "lock-key", "", "the lease's lock key, instead of the target")
	f.StringVar(&expires, "expires", "", "the lease's expiry, as in the answer to acquire")
	f.StringVar(&execution, "execution-id", "", "its execution")
	f.StringVar(&trace, "trace-id", "", "its trace")
	return cmd
}
