package cli

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/starintel/fencerider/cmd/fencerider/internal/app"
	"github.com/starintel/fencerider/cmd/fencerider/internal/usage"
	"github.com/starintel/fencerider/config"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/apikey"
	"github.com/starintel/fencerider/proxy/audit"
)

// keyCommand builds the `fencerider key` command group, which manages the API key file.
func keyCommand(environ []string) *cobra.Command {
	cmd := &cobra.Command{
		Use: "key", Short: "Create, list, rotate and revoke API keys",
		Long: "Manages the API keys in FENCERIDER_API_KEYS_FILE. You need an API key to cancel a job, to revoke or\n" +
			"force-release a lease, and to use the lease API over TCP.\n\n" +
			"If a sidecar reads this same file, your change takes effect on the next request that the sidecar\n" +
			"receives. If each sidecar has its own copy of the file, as with the systemd units and the Helm\n" +
			"chart, update the copies and restart the sidecars.\n\n" +
			"See docs/api-keys.md.",
	}
	cmd.AddCommand(keyCreateCommand(environ), keyListCommand(environ), keyRotateCommand(environ), keyRevokeCommand(environ))
	return cmd
}

// openKeys loads the settings and opens the API key file.
func openKeys(environ []string) (*config.Config, apikey.File, error) {
	c, err := config.LoadPartial(environ)
	if err != nil {
		return nil, apikey.File{}, err
	}
	if c.APIKeysFile == "" {
		return nil, apikey.File{}, usage.Errorf("%sAPI_KEYS_FILE is not set", config.Prefix)
	}
	return c, apikey.OpenFile(c.APIKeysFile), nil
}

// openKeyAudit opens the audit log for recording API key changes. Call it before making a change,
// so that nothing is changed if the audit log can't be opened.
func openKeyAudit(c *config.Config) (*audit.Log, error) {
	return app.New(c).Audit() // Closing the audit log also closes everything opened for it.
}

// recordKey writes the audit event for a change to an API key. If that fails, it returns an error,
// but the change isn't rolled back.
func recordKey(ctx context.Context, log *audit.Log, k *apikey.Key, code leaseclient.Code, reason string) error {
	e := audit.Event{
		EventType: audit.TypeKey, Code: code, PrincipalClass: audit.ClassOperator, PrincipalID: k.PrincipalID, CredentialID: k.ID, Reason: reason,
		BackendHealth: audit.BackendNotAsked,
	}
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	if err := log.RecordDurably(ctx, e); err != nil {
		return fmt.Errorf("the API key was changed, but the audit event could not be written: %w", err)
	}
	return nil
}

func keyCreateCommand(environ []string) *cobra.Command {
	var k apikey.Key
	var may, allow, deny []string
	var valid time.Duration
	cmd := &cobra.Command{
		Use: "create", Short: "Create an API key and print it once", Args: noArgs,
		Long: "Creates an API key and prints it. Only its hash is stored, so it can't be shown again. Requires\n" +
			"FENCERIDER_API_KEYS_FILE and FENCERIDER_API_PEPPER.\n\n" +
			"An API key has no permissions by default. Use --may to say what the API key can do, and --allow to\n" +
			"say which leases it can access.\n\n" +
			"Both --allow and --deny take a scope, which is a pattern that selects leases. A scope has the form\n" +
			"`tenant:program:actor:namespace/target`, where the last part is the lease's key. Each part may end\n" +
			"in * to match a prefix, and * alone matches anything.\n\n" +
			"See docs/api-keys.md#restrict-what-an-api-key-can-do.",
		Example: "  fencerider key create --principal operator --client shell --may targets:force-release --allow '*:*:*:*'\n" +
			"  fencerider key create --principal scheduler --client dispatcher \\\n" +
			"      --may targets:lease --may targets:read --allow 'tenant-main:program-a:*:*'",
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, file, err := openKeys(environ)
			if err != nil {
				return err
			}
			if c.APIPepper.Reveal() == "" {
				return usage.Errorf("%sAPI_PEPPER is not set", config.Prefix)
			}
			for _, m := range may {
				k.Capabilities = append(k.Capabilities, apikey.Capability(m))
			}
			if k.Allow, err = parseScopes("--allow", allow); err != nil {
				return err
			}
			if k.Deny, err = parseScopes("--deny", deny); err != nil {
				return err
			}
			if valid != 0 {
				k.ExpiresAt = time.Now().Add(valid).UTC().Truncate(time.Second)
			}
			log, err := openKeyAudit(c)
			if err != nil {
				return err
			}
			defer func() { _ = log.Close() }()
			file.Show = showKey(cmd)
			made, _, err := file.Create(k, []byte(c.APIPepper.Reveal()))
			if err != nil {
				return usage.Wrap(err)
			}
			printf(cmd.ErrOrStderr(),
				"created API key %s for principal %s; save it now, because it cannot be shown again\n", made.ID, made.PrincipalID)
			if made.HasCapability(apikey.Lease) && made.HasCapability(apikey.ForceRelease) {
				fmt.Fprintln(cmd.ErrOrStderr(), "this API key can both acquire and force-release leases, "+
					"but it cannot force-release its own leases; consider using two separate API keys")
			}
			return recordKey(cmd.Context(), log, made, leaseclient.CodeKeyCreated, "")
		},
	}
	f := cmd.Flags()
	f.StringVar(&k.PrincipalID, "principal", "", "principal (user or service) that owns the leases acquired with this API key")
	f.StringVar(&k.ClientID, "client", "", "name of the software that will use this API key")
	f.StringArrayVar(&may, "may", nil, "capability to grant; can be repeated: "+joinCapabilities(apikey.Capabilities()))
	f.StringArrayVar(&allow, "allow", nil, "scope that the API key may access; can be repeated")
	f.StringArrayVar(&deny, "deny", nil, "scope that the API key may not access, even if --allow matches; can be repeated")
	f.DurationVar(&valid, "valid", 0, "how long the API key is valid; if omitted, it never expires")
	f.StringVar(&k.Note, "note", "", "free-text description of the API key")
	return cmd
}

// showKey returns a function that prints a new API key. The function is called before the API key
// is stored, because an API key that couldn't be shown would be useless.
func showKey(cmd *cobra.Command) func(text string) error {
	return func(text string) error {
		_, err := fmt.Fprintln(cmd.OutOrStdout(), text)
		return err
	}
}

// joinCapabilities formats API key capabilities as a comma-separated list.
func joinCapabilities(cs []apikey.Capability) string {
	out := make([]string, 0, len(cs))
	for _, c := range cs {
		out = append(out, string(c))
	}
	return strings.Join(out, ", ")
}

// parseScopes parses the values of --allow or --deny, each of the form
// tenant:program:actor:namespace/target.
func parseScopes(flag string, texts []string) ([]apikey.Rule, error) {
	var out []apikey.Rule
	for _, t := range texts {
		p := strings.SplitN(t, ":", 4)
		if len(p) != 4 {
			return nil, usage.Errorf("%s must have the form tenant:program:actor:namespace/target", flag)
		}
		for _, part := range append(strings.SplitN(p[3], "/", 2), p[:3]...) {
			// Scopes support only the * wildcard and aren't normalized before matching, so refuse a
			// part that could never match.
			g, err := policy.ParseComponentGlob(part)
			if err != nil || strings.Contains(part, "?") || g.String() != strings.ToLower(part) {
				return nil, usage.Errorf("%s: %q can never match a lease; write it as `fencerider lease list` shows it, "+
					"or use a prefix followed by *", flag, part)
			}
		}
		out = append(out, apikey.Rule{Tenant: p[0], Program: p[1], Actor: p[2], Target: p[3]})
	}
	return out, nil
}

func keyListCommand(environ []string) *cobra.Command {
	return &cobra.Command{
		Use: "list", Short: "List API keys, without their secrets", Args: noArgs,
		Example: "  fencerider key list",
		RunE: func(cmd *cobra.Command, _ []string) error {
			_, file, err := openKeys(environ)
			if err != nil {
				return err
			}
			keys, err := file.List()
			if err != nil {
				return usage.Wrap(err)
			}
			t := tabwriter.NewWriter(cmd.OutOrStdout(), 0, 0, 2, ' ', 0)
			fmt.Fprintln(t, "ID\tPRINCIPAL\tCLIENT\tSTATE\tCAPABILITIES\tNOTE")
			for _, k := range keys {
				state := "active"
				switch {
				case !k.RevokedAt.IsZero():
					state = "revoked"
				case !k.Active(time.Now()):
					state = "expired"
				}
				if state == "active" && !k.ExpiresAt.IsZero() {
					state = "until " + k.ExpiresAt.Format(time.RFC3339)
				}
				printf(t, "%s\t%s\t%s\t%s\t%s\t%s\n", k.ID, k.PrincipalID, k.ClientID, state, orDash(joinCapabilities(k.Capabilities)), orDash(k.Note))
			}
			return t.Flush()
		},
	}
}

// keyRotateCommand builds `fencerider key rotate`, which replaces an API key with a new one.
func keyRotateCommand(environ []string) *cobra.Command {
	var overlap time.Duration
	cmd := &cobra.Command{
		Use: "rotate KEY_ID", Short: "Replace an API key with a new one for the same user or service",
		Long: "Creates an API key with the same principal (user or service) and permissions as KEY_ID, and prints\n" +
			"it once. The old API key remains valid for the --overlap period, so that clients can switch without\n" +
			"downtime. The leases that this user or service holds aren't affected.",
		Example: "  fencerider key rotate KEY_ID --overlap 1h",
		Args:    requireKeyID,
		RunE: func(cmd *cobra.Command, args []string) error {
			c, file, err := openKeys(environ)
			if err != nil {
				return err
			}
			if c.APIPepper.Reveal() == "" {
				return usage.Errorf("%sAPI_PEPPER is not set", config.Prefix)
			}
			log, err := openKeyAudit(c)
			if err != nil {
				return err
			}
			defer func() { _ = log.Close() }()
			file.Show = showKey(cmd)
			old, made, _, err := file.Rotate(args[0], overlap, time.Now(), []byte(c.APIPepper.Reveal()))
			if err != nil {
				return usage.Wrap(err)
			}
			end := "is no longer valid"
			if old.RevokedAt.IsZero() {
				end = "counts until " + old.ExpiresAt.Format(time.RFC3339)
			}
			printf(cmd.ErrOrStderr(), "created API key %s for principal %s; save it now, because it cannot be shown again. "+
				"The old API key %s %s\n", made.ID, made.PrincipalID, old.ID, end)
			why := "in the place of " + old.ID
			return errors.Join(recordKey(cmd.Context(), log, made, leaseclient.CodeKeyCreated, why),
				recordKey(cmd.Context(), log, old, leaseclient.CodeKeyRevoked, "rotated, "+end))
		},
	}
	cmd.Flags().DurationVar(&overlap, "overlap", 10*time.Minute, "how long the old API key remains valid; 0 revokes it immediately")
	return cmd
}

// requireKeyID requires exactly one argument, the ID of an API key.
func requireKeyID(_ *cobra.Command, args []string) error {
	if len(args) != 1 {
		return usage.Errorf("expected exactly one argument, an API key ID from `fencerider key list`")
	}
	return nil
}

func keyRevokeCommand(environ []string) *cobra.Command {
	var reason string
	cmd := &cobra.Command{
		Use: "revoke KEY_ID", Short: "Revoke an API key immediately, without revoking the leases that it acquired",
		Example: "  fencerider key revoke KEY_ID --reason 'left the team'",
		Args:    requireKeyID,
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := leaseclient.ValidateText("reason", reason); err != nil {
				return err
			}
			c, file, err := openKeys(environ)
			if err != nil {
				return err
			}
			log, err := openKeyAudit(c)
			if err != nil {
				return err
			}
			defer func() { _ = log.Close() }()
			k, err := file.Revoke(args[0])
			if err != nil {
				return usage.Wrap(err)
			}
			printf(cmd.OutOrStdout(), "revoked API key %s\n", k.ID)
			return recordKey(cmd.Context(), log, k, leaseclient.CodeKeyRevoked, reason)
		},
	}
	cmd.Flags().StringVar(&reason, "reason", "", "reason to record in the audit log")
	return cmd
}
