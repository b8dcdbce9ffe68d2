package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/starintel/fencerider/cmd/fencerider/internal/app"
	"github.com/starintel/fencerider/cmd/fencerider/internal/usage"
	"github.com/starintel/fencerider/config"
	"github.com/starintel/fencerider/couch"
	"github.com/starintel/fencerider/fence/policy"
)

// guardTimeout is the timeout for reading or changing the guard of one database.
const guardTimeout = 30 * time.Second

// guardCommand builds the `fencerider guard` command group. The guard is a validation function that
// makes CouchDB itself refuse unfenced writes.
func guardCommand(environ []string) *cobra.Command {
	cmd := &cobra.Command{
		Use: "guard", Short: "Make CouchDB itself refuse writes that bypass the sidecar",
		Long: "The guard is a design document with a validate_doc_update function. With it, CouchDB refuses\n" +
			"documents without a stamp, with a lower fencing token than the stored one, under another lease\n" +
			"with the same token, or under another lock, whoever sends them. The credentials of\n" +
			"FENCERIDER_COUCHDB_URL must be those of an administrator.\n\n" +
			"CouchDB does not call the guard for design documents, local documents and purges. When a deleted\n" +
			"document is created again, the guard does not see the deleted one.",
	}
	cmd.AddCommand(guardInstall(environ), guardStatus(environ), guardRemove(environ))
	return cmd
}

// requireDatabases requires at least one database as an argument.
func requireDatabases(_ *cobra.Command, args []string) error {
	if len(args) == 0 {
		return usage.Errorf("name at least one database")
	}
	return nil
}

// guardStep reads or changes the guard of one database.
type guardStep func(ctx context.Context, c *config.Config, g *couch.Guard, database string) error

// changeGuards applies change to the guard of each named database. It first checks all of the
// databases, and changes none of them if any check fails.
func changeGuards(cmd *cobra.Command, environ []string, names []string, doing string, change guardStep) error {
	check := func(ctx context.Context, _ *config.Config, g *couch.Guard, name string) error {
		return g.Check(ctx, name)
	}
	if len(names) > 1 {
		if err := forEachGuard(cmd, environ, names, doing, check); err != nil {
			return fmt.Errorf("%w\nnothing was changed", err)
		}
	}
	return forEachGuard(cmd, environ, names, doing, change)
}

// forEachGuard calls f for each named database. It continues after a failure, and returns all
// errors joined.
func forEachGuard(cmd *cobra.Command, environ []string, names []string, doing string, f guardStep) error {
	c, err := config.LoadPartial(environ)
	if err != nil {
		return err
	}
	p := app.New(c)
	defer p.Close()
	g, err := p.Guard()
	if err != nil {
		return err
	}
	var all error
	for _, name := range names {
		ctx, cancel := context.WithTimeout(cmd.Context(), guardTimeout)
		if err := f(ctx, c, g, name); err != nil {
			all = errors.Join(all, userError(doing+" "+name, err))
		}
		cancel()
	}
	return all
}

// refuseOwnDatabases returns an error if names includes the registry or audit database. The sidecar
// writes those documents without stamps, so a guard would refuse them.
func refuseOwnDatabases(environ, names []string) error {
	c, err := config.LoadPartial(environ)
	if err != nil {
		return err
	}
	for _, name := range names {
		if name != "" && (name == c.RegistryDatabase || name == c.AuditDatabase) {
			return usage.Errorf("database %s is the sidecar's own, and a guard would refuse the sidecar's writes; nothing was changed", name)
		}
	}
	return nil
}

// guardInstall builds `fencerider guard install`, which installs or updates the guard.
func guardInstall(environ []string) *cobra.Command {
	var o couch.GuardOptions
	var field string
	var skew time.Duration
	cmd := &cobra.Command{
		Use: "install DATABASE...", Short: "Install or update the guard in databases", Args: requireDatabases,
		Long: "Installs the guard in databases, or updates it. It costs about a millisecond a write. With\n" +
			"--late the guard also refuses writes that arrive after their time. Settlement repeats such\n" +
			"writes, so they then go to quarantine instead of arriving late.",
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := refuseOwnDatabases(environ, args); err != nil && !o.Adopt {
				return err
			}
			o.SkewMS = skew.Milliseconds()
			return changeGuards(cmd, environ, args, "install the guard of", func(ctx context.Context, c *config.Config, g *couch.Guard, name string) error {
				o := o
				o.StampPath = policy.NewStampPath(field)
				if field == "" {
					var p *policy.Policy
					if c.PolicyFile != "" {
						var err error
						if p, err = app.ReadPolicy(c.PolicyFile, c.OperationClasses); err != nil {
							return err
						}
					}
					o.StampPath = p.StampPath()
				}
				changed, err := g.Install(ctx, name, o)
				if err != nil {
					return err
				}
				word := "is there already"
				if changed {
					word = "is installed"
				}
				printf(cmd.OutOrStdout(), "the guard of %s %s\n", name, word)
				return nil
			})
		},
	}
	cmd.Flags().StringVar(&field, "member", "", "field that carries the stamp; default is the policy's")
	cmd.Flags().BoolVar(&o.Adopt, "adopt", false, "let documents that have no stamp be written without one")
	cmd.Flags().BoolVar(&o.Shared, "shared", false, "let documents go from one lock to another")
	cmd.Flags().BoolVar(&o.Late, "late", false, "refuse writes that come after the time in which they were accepted")
	cmd.Flags().DurationVar(&skew, "skew", 2*time.Second, "how far CouchDB's clock may be ahead of the lease store's, for --late")
	return cmd
}

// guardStatus builds `fencerider guard status`, which prints the state of the guard in each
// database.
func guardStatus(environ []string) *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{
		Use: "status DATABASE...", Short: "Say whether databases have the guard", Args: requireDatabases,
		RunE: func(cmd *cobra.Command, args []string) error {
			missing := false
			err := forEachGuard(cmd, environ, args, "read the guard of", func(ctx context.Context, _ *config.Config, g *couch.Guard, name string) error {
				s, err := g.Status(ctx, name)
				if err != nil {
					return err
				}
				missing = missing || s.State != couch.GuardCurrent
				if asJSON {
					return json.NewEncoder(cmd.OutOrStdout()).Encode(s)
				}
				printf(cmd.OutOrStdout(), "%s: %s\n", name, s.State)
				return nil
			})
			if err == nil && missing {
				err = errors.New("not every database has the guard of this version")
			}
			return err
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "as JSON, one line per database")
	return cmd
}

// guardRemove builds `fencerider guard remove`, which removes the guard from databases.
func guardRemove(environ []string) *cobra.Command {
	return &cobra.Command{
		Use: "remove DATABASE...", Short: "Remove the guard from databases", Args: requireDatabases,
		RunE: func(cmd *cobra.Command, args []string) error {
			return changeGuards(cmd, environ, args, "remove the guard of", func(ctx context.Context, _ *config.Config, g *couch.Guard, name string) error {
				removed, err := g.Remove(ctx, name)
				if err != nil {
					return err
				}
				word := "was not there"
				if removed {
					word = "is removed"
				}
				printf(cmd.OutOrStdout(), "the guard of %s %s\n", name, word)
				return nil
			})
		},
	}
}
