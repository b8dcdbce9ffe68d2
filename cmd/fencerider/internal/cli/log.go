package cli

import (
	"context"
	"fmt"
	"io"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/starintel/fencerider/leaseclient"
)

// logCommand builds the `fencerider log` command group, which shows the commit logs: writes that
// were accepted but haven't finished.
func logCommand(environ []string) *cobra.Command {
	cmd := &cobra.Command{Use: "log", Short: "Inspect accepted writes that CouchDB or RabbitMQ hasn't confirmed yet"}
	cmd.AddCommand(logList(environ))
	return cmd
}

// commitLogRow is the printed form of one lock's commit log. It never includes the content of the
// writes.
type commitLogRow struct {
	Identity leaseclient.Identity `json:"lock_identity"`
	LockKey  string               `json:"lock_key"`
	Total    int                  `json:"total"`
	Damage   string               `json:"damage,omitempty"`
	Commits  []commitRow          `json:"commits"`
}

// commitRow is the printed form of one accepted write.
type commitRow struct {
	CommitID   string                `json:"commit_id"`
	Kind       leaseclient.Kind      `json:"kind"`
	Target     string                `json:"target"`
	LeaseID    string                `json:"lease_id"`
	Token      uint64                `json:"fencing_token"`
	AcceptedAt leaseclient.StoreTime `json:"accepted_at"`
	NotAfter   leaseclient.StoreTime `json:"not_after"`
}

// logList builds `fencerider log list`, which lists accepted writes that haven't finished.
func logList(environ []string) *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{
		Use: "list", Short: "List accepted writes that CouchDB or RabbitMQ hasn't confirmed, without their content", Args: noArgs,
		Long: "Lists the unfinished writes that are recorded in Valkey (the commit log), grouped by key. These\n" +
			"writes passed the lease check, but CouchDB or RabbitMQ hasn't confirmed them yet. Either they are\n" +
			"still in flight, or the sidecar that accepted them has died.\n\n" +
			"If a write takes too long, one of the running sidecars finishes it automatically. If a write stays\n" +
			"in the list, check the CouchDB or RabbitMQ server that it is addressed to.",
		Example: "  fencerider log list",
		RunE: func(cmd *cobra.Command, _ []string) error {
			p, s, err := loadStore(environ)
			if err != nil {
				return err
			}
			defer p.Close()
			rows, left, err := readCommitLogs(cmd.Context(), s)
			if err != nil {
				return userError("list the commit logs", err)
			}
			if asJSON {
				return printJSON(cmd.OutOrStdout(), rows)
			}
			return showCommitLogs(cmd.OutOrStdout(), rows, left)
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "print the output as JSON")
	return cmd
}

// readCommitLogs reads the commit logs of every shard. left is the number of locks that the store
// omitted from its results.
func readCommitLogs(ctx context.Context, s leaseclient.LogReader) (rows []commitLogRow, left int, err error) {
	rows = []commitLogRow{}
	shards, err := s.Shards(ctx)
	if err != nil {
		return nil, 0, err
	}
	for shard := range shards {
		logs, total, err := s.Logged(ctx, shard)
		if err != nil {
			return nil, 0, err
		}
		left += total - len(logs)
		for _, l := range logs {
			row := commitLogRow{Identity: l.Identity, LockKey: l.LockKey, Total: l.Total, Damage: l.Damage, Commits: []commitRow{}}
			for _, e := range l.Entries {
				row.Commits = append(row.Commits, commitRow{e.ID, e.Kind, e.Target, e.LeaseID, e.Token, e.AcceptedAt, e.NotAfter})
			}
			rows = append(rows, row)
		}
	}
	return rows, left, nil
}

// showCommitLogs prints commit logs as a table.
func showCommitLogs(w io.Writer, rows []commitLogRow, left int) error {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "KEY\tCOMMIT\tKIND\tDESTINATION\tTOKEN\tACCEPTED\tDEADLINE")
	for _, r := range rows {
		name := r.Identity.TargetNamespace + "/" + r.Identity.TargetID
		if r.Damage != "" {
			printf(t, "%s\tdamaged: %s\n", r.LockKey, r.Damage)
		}
		for _, c := range r.Commits {
			printf(t, "%s\t%s\t%s\t%q\t%d\t%s\t%s\n", name, c.CommitID, c.Kind, c.Target, c.Token, c.AcceptedAt, c.NotAfter)
		}
		if more := r.Total - len(r.Commits); more > 0 {
			printf(t, "%s\tand %d more\n", name, more)
		}
	}
	if left > 0 {
		printf(t, "and %d more locks\n", left)
	}
	return t.Flush()
}
