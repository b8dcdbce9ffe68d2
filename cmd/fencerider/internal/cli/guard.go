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
		Long: "The guard is an optional design document with a validate_doc_update function. The sidecar records\n" +
			"the lease and fencing token in each document that it checks. This record is called the stamp, and\n" +
			"the guard makes CouchDB check it. With the guard, CouchDB refuses a write from any client if:\n\n" +
			"    - the document has no stamp,\n" +
			"    - its fencing token is lower than the stored document's,\n" +
			"    - it has the same token as the stored document but a different lease, or\n" +
			"    - its stamp belongs to a different lock than the stored document's.\n\n" +
			"FENCERIDER_COUCHDB_URL must contain the credentials of a CouchDB administrator.\n\n" +
			"CouchDB doesn't run the guard for design documents, local documents or purges. When a deleted\n" +
			"document is recreated, the guard can't compare it with the deleted revision.\n\n" +
			"See docs/security.md#the-guard.",
	}
	cmd.AddCommand(guardInstall(environ), guardStatus(environ), guardRemove(environ))
	return cmd
}

// requireDatabases requires at least one database as an argument.
func requireDatabases(_ *cobra.Command, args []string) error {
	if len(args) == 0 {
		return usage.Errorf("at least one database name is required")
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
			return usage.Errorf("database %s is the sidecar's registry or audit database, "+
				"and a guard would refuse the sidecar's writes to it; nothing was changed", name)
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
		Use: "install DATABASE...", Short: "Install or update Fencerider's validation function in CouchDB databases", Args: requireDatabases,
		Long: "Installs or updates the guard, Fencerider's validation function for CouchDB. The guard refuses\n" +
			"writes that lack a valid stamp, which is the lease information that the sidecar adds to a document.\n" +
			"The guard adds about a millisecond to each write. FENCERIDER_COUCHDB_URL must contain the\n" +
			"credentials of a CouchDB administrator.\n\n" +
			"With --late, CouchDB also refuses a write that arrives after the deadline that the sidecar recorded\n" +
			"in the document. When a sidecar fails, another sidecar normally delivers its unfinished writes.\n" +
			"Those writes are late, so CouchDB refuses them too. The sidecar then sets them aside (quarantines\n" +
			"them) for you to retry or drop.",
		Example: "  fencerider guard install results",
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := refuseOwnDatabases(environ, args); err != nil && !o.Adopt {
				return err
			}
			o.SkewMS = skew.Milliseconds()
			return changeGuards(cmd, environ, args,
				"install the guard in database", func(ctx context.Context, c *config.Config, g *couch.Guard, name string) error {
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
					word := "is already up to date"
					if changed {
						word = "was installed"
					}
					printf(cmd.OutOrStdout(), "the guard in database %s %s\n", name, word)
					return nil
				})
		},
	}
	cmd.Flags().StringVar(&field, "member", "", "document field that holds the stamp; defaults to the field set in the policy")
	cmd.Flags().BoolVar(&o.Adopt, "adopt", false, "allow writes without a stamp to documents that have never been stamped")
	cmd.Flags().BoolVar(&o.Shared, "shared", false,
		"allow a document to move from one lock to another, as rules with 'locks: shared' require")
	cmd.Flags().BoolVar(&o.Late, "late", false, "refuse writes that reach CouchDB after their deadline")
	cmd.Flags().DurationVar(&skew, "skew", 2*time.Second, "with --late: how far CouchDB's clock may be ahead of the lease store's clock")
	return cmd
}

// guardStatus builds `fencerider guard status`, which prints the state of the guard in each
// database.
func guardStatus(environ []string) *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{
		Use: "status DATABASE...", Short: "Show whether CouchDB databases have Fencerider's validation function", Args: requireDatabases,
		Long: "Shows the state of the guard in each database. The guard is a validation function that makes CouchDB\n" +
			"refuse writes that bypass the sidecar. Exits with 1 if the guard is missing from any of the\n" +
			"databases, or doesn't match this version of Fencerider.",
		Example: "  fencerider guard status results",
		RunE: func(cmd *cobra.Command, args []string) error {
			missing := false
			err := forEachGuard(cmd, environ, args,
				"read the guard in database", func(ctx context.Context, _ *config.Config, g *couch.Guard, name string) error {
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
				err = errors.New("the guard is missing or not current in at least one database; run `fencerider guard install`")
			}
			return err
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "print one line of JSON per database")
	return cmd
}

// guardRemove builds `fencerider guard remove`, which removes the guard from databases.
func guardRemove(environ []string) *cobra.Command {
	return &cobra.Command{
		Use: "remove DATABASE...", Short: "Remove Fencerider's validation function from CouchDB databases", Args: requireDatabases,
		Long: "Removes the guard, so that CouchDB no longer refuses writes that bypass the sidecar. The sidecar\n" +
			"still checks the leases of the writes that go through it. FENCERIDER_COUCHDB_URL must contain the\n" +
			"credentials of a CouchDB administrator.",
		Example: "  fencerider guard remove results",
		RunE: func(cmd *cobra.Command, args []string) error {
			return changeGuards(cmd, environ, args,
				"remove the guard from database", func(ctx context.Context, _ *config.Config, g *couch.Guard, name string) error {
					removed, err := g.Remove(ctx, name)
					if err != nil {
						return err
					}
					word := "was not installed"
					if removed {
						word = "was removed"
					}
					printf(cmd.OutOrStdout(), "the guard in database %s %s\n", name, word)
					return nil
				})
		},
	}
}
