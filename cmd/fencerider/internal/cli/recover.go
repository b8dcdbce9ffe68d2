package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/starintel/fencerider/cmd/fencerider/internal/app"
	"github.com/starintel/fencerider/cmd/fencerider/internal/usage"
	"github.com/starintel/fencerider/config"
	"github.com/starintel/fencerider/couch/stamps"
	"github.com/starintel/fencerider/fence/recovery"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
	"github.com/starintel/fencerider/proxy/audit"
)

// databaseCheckTimeout is the timeout for checking that the databases given with --from-documents
// are readable.
const databaseCheckTimeout = 30 * time.Second

// recoverFlags holds the flags of `fencerider recover`.
type recoverFlags struct {
	dryRun, nextEpoch, asJSON bool
	databases                 []string
	shards                    int
	epoch                     uint64
	reason, incident          string
}

// recoverCommand builds `fencerider recover`, which repairs and reopens a namespace after the lease
// store has lost data.
func recoverCommand(environ []string) *cobra.Command {
	var f recoverFlags
	cmd := &cobra.Command{
		Use: "recover", Short: "Repair the lease store after it has lost data", Args: noArgs,
		Long: "Repairs the deployment's data in Valkey after a data loss, so that no fencing token is issued twice.\n" +
			"The command first blocks all sidecars from using that data. It raises each fencing token counter to\n" +
			"the value recorded in Fencerider's own CouchDB database (the registry). It then invalidates all\n" +
			"leases, and unblocks the sidecars.\n\n" +
			"If any data was lost, new fencing tokens skip ahead to the next range of 2^40 tokens (the next\n" +
			"epoch). They are then higher than every token issued before. If the deployment has no registry\n" +
			"database, the command also calculates a minimum from Valkey's clock, and new tokens start above that\n" +
			"minimum.\n\n" +
			"It is safe to interrupt the command and run it again, but the sidecars stay blocked until a recovery\n" +
			"finishes. --reason or --incident is required, except with --dry-run.\n\n" +
			"See docs/backup-and-recovery.md#when-you-must-run-recover.",
		Example: "  fencerider recover --reason 'replaced the disk'",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if !f.dryRun && f.reason == "" && f.incident == "" {
				return usage.Errorf("--reason or --incident is required for the audit log, unless you use --dry-run")
			}
			if len(f.reason) > leaseclient.MaxReasonBytes {
				return usage.Errorf("--reason is longer than %d bytes", leaseclient.MaxReasonBytes)
			}
			if f.incident != "" {
				if err := leaseclient.ValidateIdentifier("incident", f.incident); err != nil {
					return err
				}
			}
			return recoverStore(cmd.Context(), environ, f, cmd.OutOrStdout(), cmd.ErrOrStderr())
		},
	}
	fl := cmd.Flags()
	fl.BoolVar(&f.dryRun, "dry-run", false, "show what would be done, without changing anything")
	fl.StringSliceVar(&f.databases, "from-documents", nil,
		"also read the fencing tokens in these databases' documents; use this if the registry was lost")
	fl.BoolVar(&f.nextEpoch, "next-epoch", false, "start new tokens in the next epoch, even if no data loss is detected")
	fl.Uint64Var(&f.epoch, "epoch", 0, "lowest epoch in which new tokens may start")
	fl.IntVar(&f.shards, "shards", valkeystore.DefaultShards,
		"number of shards in the namespace; used only if the lease store has lost that information")
	fl.StringVar(&f.reason, "reason", "", "reason to record in the audit log")
	fl.StringVar(&f.incident, "incident", "", "incident ID to record in the audit log")
	fl.BoolVar(&f.asJSON, "json", false, "print the report as JSON")
	return cmd
}

// recoverStore recovers the namespace, and prints the progress and a final report.
func recoverStore(ctx context.Context, environ []string, f recoverFlags, out, progress io.Writer) error {
	markUninterruptible()
	p, store, err := loadStore(environ)
	if err != nil {
		return err
	}
	defer p.Close()
	log, err := p.Audit()
	if err != nil {
		return err
	}
	o := recovery.Options{
		Store: store, Shards: f.shards, Epoch: f.epoch, NextEpoch: f.nextEpoch, DryRun: f.dryRun,
		Progress: func(s recovery.Step) { showStep(progress, p.Config, s) },
		Audit:    func(ctx context.Context, s recovery.Step) error { return auditStep(ctx, log, f, s) },
	}
	if store.Registry != nil {
		o.Registry = store.Registry
	}
	if len(f.databases) > 0 {
		if o.Documents, err = stampReader(ctx, p, f.databases); err != nil {
			return err
		}
	}
	r, err := recovery.Run(ctx, o)
	if f.asJSON {
		if err := printJSON(out, r); err != nil {
			return err
		}
	} else {
		showReport(out, r, err)
	}
	if err != nil {
		return explainRecovery(r, err)
	}
	return nil
}

// explainRecovery wraps the error of a failed recovery, and adds advice where the fix is known.
func explainRecovery(r *recovery.Report, err error) error {
	switch {
	case errors.Is(err, recovery.ErrUsedTokensUnknown) && r.ClockToken > 0:
		return usage.Errorf("%w; set it with --epoch. New tokens also start above the lease store's clock, "+
			"so --epoch 1 is enough unless you have ever chosen an epoch above %d", err, r.ClockToken>>leaseclient.EpochShift)
	case errors.Is(err, recovery.ErrUsedTokensUnknown):
		return usage.Errorf("%w; set it with --epoch. A token's epoch is the token divided by 2^40, and the highest possible epoch is %d",
			err, leaseclient.MaxEpoch)
	case errors.Is(err, recovery.ErrClockBehind):
		return fmt.Errorf("nothing was changed: %w; correct the clock, or wait until it has caught up", err)
	}
	return userError("recover the namespace", err)
}

// stampReader returns a function that reads the stamps of all documents in the given databases. It
// checks in advance that each database is readable, because recovery would otherwise fail only
// after it has closed the namespace.
func stampReader(ctx context.Context, p *app.Parts, databases []string) (func(context.Context, func(recovery.Stamp) error) error, error) {
	if p.CouchDBURL.Get() == nil {
		return nil, usage.Errorf("--from-documents requires %sCOUCHDB_URL", config.Prefix)
	}
	server, err := p.CouchDB()
	if err := cmp.Or(err, p.ReadPolicy()); err != nil {
		return nil, err
	}
	check, cancel := context.WithTimeout(ctx, databaseCheckTimeout)
	defer cancel()
	if err := stamps.Check(check, server, databases); err != nil {
		return nil, userError("read the databases in --from-documents, so nothing was changed", err)
	}
	return func(ctx context.Context, f func(recovery.Stamp) error) error {
		return stamps.Read(ctx, server, databases, p.Policy().StampPath(), f)
	}, nil
}

// showStep prints the progress of a recovery.
func showStep(w io.Writer, c *config.Config, s recovery.Step) {
	switch s.Name {
	case "closing":
		printf(w, "closing namespace %s to all sidecars\n", c.Namespace)
	case "quiet":
		printf(w, "namespace closed (generation %s); waiting a little over %s for in-flight writes to finish or time out\n",
			s.Generation, c.ArrivalBound)
	case "raising":
		printf(w, "verified %d identities against the registry\n", s.Done)
	case "scanning":
		printf(w, "read the stamps of %d documents\n", s.Done)
	case "raised":
		switch {
		case s.Raised.Removed != "" && s.Identity.TargetID == "":
			printf(w, "removed the damaged records of a lock (%s)\n", s.Raised.Removed)
		case s.Raised.Removed != "":
			printf(w, "%s/%s: removed a damaged lease record (%s)\n", s.Identity.TargetNamespace, s.Identity.TargetID, s.Raised.Removed)
		case s.Raised.Unknown:
		case s.Identity.TargetID == "":
			printf(w, "a lock found in document stamps: token counter %d -> %d\n", s.Raised.Was, s.Raised.Token)
		default:
			printf(w, "%s/%s: token counter %d -> %d\n", s.Identity.TargetNamespace, s.Identity.TargetID, s.Raised.Was, s.Raised.Token)
		}
	case "epoch":
		printf(w, "opening the namespace with epoch %d\n", s.Epoch)
	}
}

// auditStep writes the audit event for a recovery step. The start and finish events are written
// durably, and the recovery fails if either can't be stored.
func auditStep(ctx context.Context, log *audit.Log, f recoverFlags, s recovery.Step) error {
	e := audit.Event{
		EventType: audit.TypeRecover, PrincipalClass: audit.ClassOperator, Reason: f.reason, IncidentID: f.incident,
		Identity: s.Identity, Token: s.Raised.Token, DecisionID: s.Generation,
	}
	switch s.Name {
	case "closing":
		e.Code = leaseclient.CodeRecoveryStarted
	case "opened":
		e.Code = leaseclient.CodeRecoveryFinished
	case "raised":
		e.Code = leaseclient.CodeRecoveryRaised
		log.Record(e)
		return nil
	default:
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	return log.RecordDurably(ctx, e)
}

// showReport prints the report of a recovery.
func showReport(w io.Writer, r *recovery.Report, failure error) {
	var states []string
	for _, s := range slices.Sorted(maps.Keys(r.Shards)) {
		states = append(states, fmt.Sprintf("%d %s", r.Shards[s], s))
	}
	printf(w, "shards:        %s\n", strings.Join(states, ", "))
	if r.Closed != "" {
		printf(w, "close reason:  %s\n", r.Closed)
	}
	printf(w, "registry:      %d identities; %d token counters were behind, "+
		"of which %d were missing from the lease store\n", r.Registered, r.Raised, r.Forgotten)
	if r.RegistryError != "" {
		printf(w, "               cannot verify against the registry: %s\n", r.RegistryError)
	}
	if r.Documents > 0 {
		printf(w, "documents:     %d stamps read; %d locks were found only in documents\n", r.Documents, r.Unknown)
	}
	printf(w, "damaged:       %d locks; %d records removed, %d locks need manual repair\n", r.Damaged, r.Removed, len(r.StillDamaged))
	for _, key := range slices.Sorted(maps.Keys(r.StillDamaged)) {
		printf(w, "               %s: %s\n", key, r.StillDamaged[key])
	}
	printf(w, "highest token: %d\n", r.HighestToken)
	printf(w, "epoch:         was %d, now %d\n", r.EpochBefore, r.Epoch)
	for _, why := range r.Why {
		printf(w, "               %s\n", why)
	}
	if r.ClockToken > 0 {
		printf(w, "clock:         new tokens start above %d\n", r.ClockToken)
	}
	if r.Warning != "" {
		printf(w, "warning:       %s\n", r.Warning)
	}
	switch {
	case errors.Is(failure, recovery.ErrUsedTokensUnknown):
	case failure != nil && r.Generation != "":
		fmt.Fprintln(w, "the namespace is still closed; run `fencerider recover` again")
	case failure != nil:
	case r.DryRun:
		fmt.Fprintln(w, "nothing was changed")
	default:
		printf(w, "the namespace is open (generation %s); all previous leases are invalid and must be acquired again\n", r.Generation)
	}
}
