package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/starintel/fencerider/cmd/fencerider/internal/usage"
	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/audit"
)

// retryTimeout is the timeout for redelivering one quarantined commit.
const retryTimeout = 30 * time.Second

// quarantineCommand builds the `fencerider quarantine` command group, which manages accepted writes
// that couldn't be delivered.
func quarantineCommand(environ []string) *cobra.Command {
	cmd := &cobra.Command{
		Use: "quarantine", Short: "List, retry or drop accepted writes that could not be delivered",
		Long: "Sometimes the sidecar accepts a write but can't deliver it, for example because the exchange, queue\n" +
			"or database no longer exists. The sidecar sets such a write aside (quarantines it), so that it\n" +
			"doesn't block later writes for the same key. Fix the cause and retry the write, or drop it.\n\n" +
			"When you retry a message, it keeps its original fencing token, and arrives after newer messages.\n" +
			"When you retry a document write, it is applied only if the document in CouchDB hasn't changed in the\n" +
			"meantime.\n\n" +
			"See docs/backup-and-recovery.md#quarantine.",
	}
	cmd.AddCommand(quarantineList(environ), quarantineRetry(environ), quarantineDrop(environ))
	return cmd
}

// forEachQuarantine calls f once for each lock that has quarantined commits, until f returns false
// or an error. The entries passed to f don't include the commits' payloads.
func forEachQuarantine(ctx context.Context, s leaseclient.Quarantine, f func(lockKey string, entries []leaseclient.Entry) (more bool, err error)) error {
	shards, err := s.Shards(ctx)
	if err != nil {
		return err
	}
	for shard := range shards {
		for after := ""; ; {
			keys, err := s.Aside(ctx, shard, after, leaseclient.MaxAside)
			if err != nil {
				return err
			}
			for _, key := range keys {
				entries, err := s.Quarantined(ctx, key)
				if err != nil {
					return err
				}
				if more, err := f(key, entries); err != nil || !more {
					return err
				}
			}
			if len(keys) < leaseclient.MaxAside {
				break
			}
			after = keys[len(keys)-1]
		}
	}
	return nil
}

// quarantineRow is the printed form of a quarantined commit. It never includes the content of the
// write.
type quarantineRow struct {
	CommitID   string                `json:"commit_id"`
	Kind       leaseclient.Kind      `json:"kind"`
	Target     string                `json:"target"`
	Identity   leaseclient.Identity  `json:"lock_identity"`
	LeaseID    string                `json:"lease_id"`
	Token      uint64                `json:"fencing_token"`
	AcceptedAt leaseclient.StoreTime `json:"accepted_at"`
}

// quarantineList builds `fencerider quarantine list`, which prints all quarantined commits.
func quarantineList(environ []string) *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{
		Use: "list", Short: "List quarantined writes, without their content", Args: noArgs,
		Long: "Lists the writes that were accepted but couldn't be delivered to CouchDB or RabbitMQ. You can pass\n" +
			"the listed IDs to `fencerider quarantine retry` or `fencerider quarantine drop`. To see why a write\n" +
			"was quarantined, run `fencerider why KEY`.",
		Example: "  fencerider quarantine list",
		RunE: func(cmd *cobra.Command, _ []string) error {
			p, s, err := loadStore(environ)
			if err != nil {
				return err
			}
			defer p.Close()
			rows := []quarantineRow{}
			err = forEachQuarantine(cmd.Context(), s, func(_ string, entries []leaseclient.Entry) (bool, error) {
				for _, e := range entries {
					rows = append(rows, quarantineRow{e.ID, e.Kind, e.Target, e.Identity, e.LeaseID, e.Token, e.AcceptedAt})
				}
				return true, nil
			})
			if err != nil {
				return userError("list the quarantined writes", err)
			}
			if asJSON {
				return printJSON(cmd.OutOrStdout(), rows)
			}
			t := tabwriter.NewWriter(cmd.OutOrStdout(), 0, 0, 2, ' ', 0)
			fmt.Fprintln(t, "COMMIT\tKIND\tDESTINATION\tKEY\tTOKEN\tACCEPTED")
			for _, r := range rows {
				printf(t, "%s\t%s\t%q\t%s/%s\t%d\t%s\n", r.CommitID, r.Kind, r.Target, r.Identity.TargetNamespace, r.Identity.TargetID, r.Token, r.AcceptedAt)
			}
			return t.Flush()
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "print the output as JSON")
	return cmd
}

// requireIDsOrAll requires either commit IDs as arguments or the --all flag, but not both.
func requireIDsOrAll(all *bool) cobra.PositionalArgs {
	return func(_ *cobra.Command, args []string) error {
		if *all == (len(args) > 0) {
			return usage.Errorf("specify either commit IDs from `fencerider quarantine list` or --all")
		}
		return nil
	}
}

// forEachSelectedCommit calls f for each quarantined commit in ids, or for all quarantined commits
// if ids is empty. It continues when f fails. If any of the IDs isn't in quarantine, it returns an
// error without calling f.
func forEachSelectedCommit(ctx context.Context, s leaseclient.Quarantine, ids []string, f func(lockKey, id string) error) error {
	markUninterruptible()
	if err := checkQuarantined(ctx, s, ids); err != nil {
		return err
	}
	var failures error
	err := forEachQuarantine(ctx, s, func(key string, entries []leaseclient.Entry) (bool, error) {
		for _, e := range entries {
			if len(ids) > 0 && !slices.Contains(ids, e.ID) {
				continue
			}
			if err := f(key, e.ID); err != nil {
				failures = errors.Join(failures, fmt.Errorf("%s: %w", e.ID, err))
			}
			if err := ctx.Err(); err != nil {
				return false, err
			}
		}
		return true, nil
	})
	if err != nil {
		return userError("read the quarantined writes", err)
	}
	return failures
}

// checkQuarantined returns an error that lists every commit in ids that isn't in quarantine.
func checkQuarantined(ctx context.Context, s leaseclient.Quarantine, ids []string) (failures error) {
	missing := slices.Clone(ids)
	err := forEachQuarantine(ctx, s, func(_ string, entries []leaseclient.Entry) (bool, error) {
		for _, e := range entries {
			missing = slices.DeleteFunc(missing, func(id string) bool { return id == e.ID })
		}
		return len(missing) > 0, nil
	})
	if err != nil {
		return userError("read the quarantined writes", err)
	}
	for _, id := range missing {
		failures = errors.Join(failures, fmt.Errorf("%s: %w", id,
			&leaseclient.Error{Code: leaseclient.CodeNotFound, Op: "find", Detail: "no such quarantined commit; nothing was changed"}))
	}
	return failures
}

// auditQuarantineAction records in the audit log that an operator retried or dropped a quarantined
// commit.
func auditQuarantineAction(ctx context.Context, log *audit.Log, e leaseclient.Entry, code leaseclient.Code, reason string) error {
	ev := audit.Event{
		EventType: audit.TypeQuarantine, Code: code, PrincipalClass: audit.ClassOperator, Identity: e.Identity, LeaseID: e.LeaseID, Token: e.Token,
		ExecutionID: e.ExecutionID, TraceID: e.TraceID, RequestID: e.ID, Reason: reason,
	}
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	if err := log.RecordDurably(ctx, ev); err != nil {
		return fmt.Errorf("the action succeeded, but the audit event could not be written: %w", err)
	}
	return nil
}

// quarantineRetry builds `fencerider quarantine retry`, which redelivers quarantined commits.
func quarantineRetry(environ []string) *cobra.Command {
	var all bool
	cmd := &cobra.Command{
		Use: "retry [COMMIT...]", Short: "Retry the delivery of quarantined writes", Args: requireIDsOrAll(&all),
		Long: "Sends quarantined writes to CouchDB or RabbitMQ. Once the server confirms a write, the command\n" +
			"removes that write from quarantine. Pass the IDs that `fencerider quarantine list` shows for the\n" +
			"writes, or pass --all.\n\n" +
			"When you retry a message, it keeps its original fencing token, and arrives after newer messages.\n" +
			"When you retry a document write, it is applied only if the document in CouchDB hasn't changed in the\n" +
			"meantime.",
		Example: "  fencerider quarantine retry --all",
		RunE: func(cmd *cobra.Command, ids []string) error {
			p, s, err := loadStore(environ)
			if err != nil {
				return err
			}
			defer p.Close()
			if err := p.ReadPolicy(); err != nil {
				return err
			}
			up, err := p.Upstreams()
			if err != nil {
				return err
			}
			if up.Documents != nil {
				up.Documents.Redeliver = true
			}
			log, err := p.Audit()
			if err != nil {
				return err
			}
			return forEachSelectedCommit(cmd.Context(), s, ids, func(key, id string) error {
				return retryOne(cmd.Context(), s, up.Replayers, log, key, id, cmd.OutOrStdout())
			})
		},
	}
	cmd.Flags().BoolVar(&all, "all", false, "retry all quarantined writes, in the order in which they were accepted for each key")
	return cmd
}

// retryOne redelivers a quarantined commit, and removes it from quarantine only after the server
// has confirmed it. A crash between those steps can cause a duplicate delivery, which carries the
// same commit ID.
func retryOne(
	ctx context.Context, s leaseclient.Quarantine, replayers map[leaseclient.Kind]fence.Replayer, log *audit.Log, key, id string, w io.Writer,
) error {
	entries, err := s.Quarantined(ctx, key, id)
	if err != nil {
		return userError("read the quarantined write", err)
	}
	if len(entries) == 0 {
		printf(w, "%s is no longer in quarantine\n", id)
		return nil
	}
	replayer := replayers[entries[0].Kind]
	if replayer == nil {
		return usage.Errorf("cannot deliver a write of kind %s, "+
			"because the URL of its server (CouchDB or RabbitMQ) is not set", entries[0].Kind)
	}
	ctx, cancel := context.WithTimeout(ctx, retryTimeout)
	defer cancel()
	outcomes, err := replayer.Settle(ctx, entries, fence.Claim{})
	if err == nil && len(outcomes) == 0 {
		err = errors.New("nothing was sent")
	}
	if err != nil {
		return userError("deliver the "+
			"quarantined write", &leaseclient.Error{Code: leaseclient.CodeUpstreamUnavailable, Op: "deliver", Err: err})
	}
	switch outcomes[0] {
	case leaseclient.OutcomeConfirmed:
	case leaseclient.OutcomeQuarantined:
		return errors.New("the write still cannot be delivered, because its destination is missing or refuses it")
	default:
		return fmt.Errorf("the write was not confirmed (outcome: %s); if you no longer need it, "+
			"run `fencerider quarantine drop`", outcomes[0])
	}
	if _, err := s.Unquarantine(ctx, key, id); err != nil {
		return userError("remove the write from quarantine after delivering it", err)
	}
	printf(w, "%s was delivered\n", id)
	return auditQuarantineAction(ctx, log, entries[0], leaseclient.CodeQuarantineRetried, "")
}

// quarantineDrop builds `fencerider quarantine drop`, which deletes quarantined commits without
// delivering them.
func quarantineDrop(environ []string) *cobra.Command {
	var all bool
	var reason string
	cmd := &cobra.Command{
		Use: "drop [COMMIT...]", Short: "Delete quarantined writes permanently", Args: requireIDsOrAll(&all),
		Long: "Permanently deletes quarantined writes without delivering them. Pass the IDs that `fencerider\n" +
			"quarantine list` shows for the writes, or pass --all.",
		Example: "  fencerider quarantine drop COMMIT_ID --reason 'the queue is retired'",
		RunE: func(cmd *cobra.Command, ids []string) error {
			if reason == "" {
				return usage.Errorf("--reason is required; it is recorded in the audit log")
			}
			if err := leaseclient.ValidateText("reason", reason); err != nil {
				return err
			}
			p, s, err := loadStore(environ)
			if err != nil {
				return err
			}
			defer p.Close()
			log, err := p.Audit()
			if err != nil {
				return err
			}
			ctx := cmd.Context()
			return forEachSelectedCommit(ctx, s, ids, func(key, id string) error {
				entries, err := s.Quarantined(ctx, key, id)
				if err != nil {
					return userError("read the quarantined write", err)
				}
				if _, err := s.Unquarantine(ctx, key, id); err != nil {
					return userError("drop the quarantined write", err)
				}
				printf(cmd.OutOrStdout(), "%s was dropped\n", id)
				if len(entries) == 0 {
					return nil
				}
				return auditQuarantineAction(ctx, log, entries[0], leaseclient.CodeQuarantineDropped, reason)
			})
		},
	}
	cmd.Flags().BoolVar(&all, "all", false, "drop all quarantined writes")
	cmd.Flags().StringVar(&reason, "reason", "", "reason to record in the audit log; required")
	return cmd
}
