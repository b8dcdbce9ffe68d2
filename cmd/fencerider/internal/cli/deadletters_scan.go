package cli

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"github.com/starintel/fencerider/cmd/fencerider/internal/app"
	"github.com/starintel/fencerider/cmd/fencerider/internal/deadletters"
	"github.com/starintel/fencerider/cmd/fencerider/internal/usage"
	"github.com/starintel/fencerider/config"
	"github.com/starintel/fencerider/proxy/audit"
	"github.com/starintel/fencerider/proxy/journal"
	"github.com/starintel/fencerider/proxy/why"
)

// exampleMessageID is a sample ID of a dead-lettered message, for the examples in --help.
const exampleMessageID = "c93e60f47a12d5b8"

func (f *deadLetterFlags) listCommand() *cobra.Command {
	cmd := f.scanCommand("list", "List the dead-lettered messages of QUEUE, without their bodies", f.list)
	cmd.Long = "Lists the messages in the dead-letter queue of the job queue QUEUE, with the time each was\n" +
		"dead-lettered, its kind of job and its ID. The command also shows each job's key, title and latest\n" +
		"failure, if it can reach a local sidecar or has the sidecar's settings.\n\n" +
		"The command scans the queue: it briefly holds all messages unacknowledged, and then requeues them.\n" +
		"Don't poll this command, because RabbitMQ counts each scan as another delivery of every message that\n" +
		"it reads. Use `fencerider dead-letters count` for monitoring. The command can read at most 10,000\n" +
		"messages in one scan of the queue.\n\n" +
		"The command connects to FENCERIDER_AMQP_URL, and also requires rabbitmqctl or the management API."
	cmd.Example += "\n  fencerider dead-letters list jobs --since 2h\n  fencerider dead-letters list jobs --since 2h --kind 'orders.*'"
	cmd.Flags().BoolVar(&f.asJSON, "json", false, "print the output as JSON")
	f.selection.addFilters(cmd)
	return cmd
}

func (f *deadLetterFlags) dropCommand() *cobra.Command {
	cmd := f.scanCommand("drop", "Permanently delete selected dead-lettered messages of QUEUE", f.drop)
	cmd.Long = "Permanently deletes one message for each --id from the dead-letter queue of the job queue QUEUE. Use\n" +
		"`fencerider dead-letters list` to find the IDs. If any ID matches no message, or matches several\n" +
		"different messages, nothing is deleted.\n\n" +
		"The command connects to FENCERIDER_AMQP_URL, and also requires rabbitmqctl or the management API."
	cmd.Example += " --id " + exampleMessageID
	f.selection.addIDs(cmd)
	return cmd
}

// scanCommand builds a `dead-letters` subcommand that scans the dead-letter queue of a single job
// queue.
func (f *deadLetterFlags) scanCommand(name, short string, run func(*cobra.Command, []string) error) *cobra.Command {
	cmd := f.command(name, short, run)
	cmd.Use = name + " QUEUE"
	f.selection.addDeadQueue(cmd)
	return cmd
}

// checkSelection validates the queue arguments and the flags that select messages.
func (f *deadLetterFlags) checkSelection(cmd *cobra.Command, queues []string) error {
	switch {
	case len(queues) > 1 && cmd.Name() == "list":
		return usage.Errorf("list takes only one queue")
	case len(queues) > 1 && cmd.Name() == "count":
		return usage.Errorf("count takes only one queue when --%s is given", deadQueueFlag)
	case len(queues) > 1:
		return usage.Errorf("expected only one queue; repeat --id for each message, and quote filter values that contain spaces")
	case f.selection.deadQueue == queues[0]:
		return usage.Errorf("QUEUE must be the job queue and --%s its dead-letter queue, but both have the same name", deadQueueFlag)
	}
	if cmd.Name() == "drop" || cmd.Flags().Changed("id") {
		if err := deadletters.CheckIDs(f.selection.ids); err != nil {
			return err
		}
	}
	return f.selection.parse(cmd, time.Now())
}

// withScan validates the arguments, connects to RabbitMQ and calls run with a scan. A scan holds
// all messages of the dead-letter queue unacknowledged while it reads them.
func (f *deadLetterFlags) withScan(cmd *cobra.Command, queues []string, run func(deadletters.Scan) error) error {
	if err := f.checkUserCanScan(); err != nil {
		return err
	}
	if err := f.checkSelection(cmd, queues); err != nil {
		return err
	}
	return f.withBroker(cmd, queues, accessScan, func(b deadletters.Broker, all []deadletters.Queues) error { return f.scan(cmd, b, all[0], run) })
}

// scan calls run with a scan of one dead-letter queue, and records the resulting changes in the
// audit log.
func (f *deadLetterFlags) scan(cmd *cobra.Command, b deadletters.Broker, q deadletters.Queues, run func(deadletters.Scan) error) error {
	events := &deadletters.Audit{Open: f.openAudit, VHost: q.VHost, Queue: q.Queue}
	if !b.Login.IsTemporary {
		events.User = b.Login.Broker.URI.Username
	}
	err := run(deadletters.Scan{Queues: q, Source: b, Printer: b.Printer, Failures: f.failures, Record: events.Record, DryRun: f.dryRun})
	// The messages have already been resent or deleted, so a failure to write the audit log is
	// reported but doesn't fail the command.
	if failure := events.Close(); failure != nil {
		printf(cmd.ErrOrStderr(), "fencerider: %v\n", failure)
	}
	return err
}

// openAudit implements [deadletters.Audit.Open]. It loads the settings only if they configure an
// audit file or database, so that an invalid setting doesn't otherwise cause an error.
func (f *deadLetterFlags) openAudit() (log *audit.Log, done func(), err error) {
	if config.Lookup(f.environ, config.Prefix+"AUDIT_FILE")+config.Lookup(f.environ, config.Prefix+"AUDIT_DATABASE") == "" {
		return nil, nil, nil
	}
	c, err := config.LoadPartial(f.environ)
	if err != nil {
		return nil, nil, err
	}
	p := app.New(c)
	log, err = p.Audit()
	return log, p.Close, err
}

func (f *deadLetterFlags) list(cmd *cobra.Command, queues []string) error {
	return f.withScan(cmd, queues, func(scan deadletters.Scan) error {
		listing, err := scan.List(cmd.Context(), f.selection.filter)
		switch {
		case err != nil:
			return err
		case f.asJSON:
			return printJSON(cmd.OutOrStdout(), listing)
		}
		return listing.Print(cmd.OutOrStdout())
	})
}

func (f *deadLetterFlags) resendSelected(cmd *cobra.Command, queues []string) error {
	return f.withScan(cmd, queues, func(scan deadletters.Scan) error {
		if cmd.Flags().Changed("id") {
			return scan.ApplyToIDs(cmd.Context(), deadletters.Resend, f.selection.ids)
		}
		return scan.ResendMatching(cmd.Context(), f.selection.filter)
	})
}

func (f *deadLetterFlags) drop(cmd *cobra.Command, queues []string) error {
	return f.withScan(cmd, queues, func(scan deadletters.Scan) error {
		return scan.ApplyToIDs(cmd.Context(), deadletters.Drop, f.selection.ids)
	})
}

// failures returns the failure journal rows that `fencerider failures` would list. Like that
// command, it falls back to a running `fencerider dev`.
func (f *deadLetterFlags) failures(ctx context.Context) ([]journal.Row, error) {
	environ, err := withDevRun(ctx, "failures", f.environ)
	if err != nil {
		return nil, err
	}
	found, err := query(ctx, queryFlags{environ: environ}, "/failures", why.Filter{},
		func(e *why.Explainer) (why.Failures, error) { return e.Failures(ctx, why.Filter{}) })
	return found.Rows, err
}
