package valkeystore

import (
	"context"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"strconv"
	"time"

	"github.com/valkey-io/valkey-go"

	"github.com/starintel/fencerider/leaseclient"
)

// maxReports is a soft limit on the process reports in one shard. Above it, the reports of
// processes that are no longer running are deleted.
const maxReports = 1000

var putReport, readReports = mustScript("report"), mustScript("reports")

// keyOf hashes a process name into the form of a lock key. The result determines the shard and the
// names of the Valkey keys that hold the process's report.
func keyOf(name string) string {
	digest := sha256.Sum256([]byte(name))
	return leaseclient.LockKeyPrefix + base64.RawURLEncoding.EncodeToString(digest[:])
}

// PutReport replaces the status report of a process. about describes the process, and activity
// describes its current work and expires after keep. An empty activity means that the process has
// exited.
func (s *Store) PutReport(ctx context.Context, process, about, activity string, keep time.Duration) error {
	if len(about)+len(activity) > leaseclient.MaxReportBytes || keep < time.Millisecond {
		return &leaseclient.InvalidError{
			Field:  "report",
			Reason: fmt.Sprintf("must be at most %d bytes and have a TTL of at least 1 ms", leaseclient.MaxReportBytes),
		}
	}
	_, err := s.read(ctx, call{
		op: "write report", script: putReport, lockKey: keyOf(process), success: "written",
		args: func(*layout, int) []string { return []string{about, activity, millis(keep), strconv.Itoa(maxReports)} },
	})
	return err
}

// Report returns the latest status report of a process, even if the process is no longer running.
// It returns the zero value if the store has no report for the process.
func (s *Store) Report(ctx context.Context, process string) (leaseclient.Report, error) {
	found, err := s.reports(ctx, call{lockKey: keyOf(process)})
	if len(found) == 0 {
		return leaseclient.Report{}, err
	}
	return found[0], nil
}

// Reports returns the status reports of the running processes in one shard. A process counts as
// running until the activity in its report expires.
func (s *Store) Reports(ctx context.Context, shard int) ([]leaseclient.Report, error) {
	return s.reports(ctx, call{shard: shard})
}

func (s *Store) reports(ctx context.Context, c call) ([]leaseclient.Report, error) {
	c.op, c.script, c.success = "read reports", readReports, "read"
	a, err := s.read(ctx, c)
	if err != nil {
		return nil, err
	}
	var out []leaseclient.Report
	v := a.reader()
	for v.more() {
		out = append(out, leaseclient.Report{At: v.time(), About: v.text(), Activity: v.text(), Now: a.now})
	}
	if v.err != nil {
		return nil, unavailable(c.op, v.err)
	}
	return out, nil
}

// Watchers returns how many [Store.Watch] subscriptions are connected to the namespace, across all
// processes and versions. It publishes a dummy message and counts the receivers, because the
// store's user may not be allowed to list subscribers.
func (s *Store) Watchers(ctx context.Context) (int, error) {
	const op = "count watchers"
	ctx, cancel := context.WithTimeout(ctx, s.opts.CallTimeout)
	defer cancel()
	client, err := s.connect(ctx)
	if err != nil {
		return 0, unavailable(op, err)
	}
	nodes := map[string]valkey.Client{"": client}
	if client.Mode() == valkey.ClientModeCluster {
		nodes = client.Nodes() // each node counts its own subscribers
	}
	total := 0
	for _, node := range nodes {
		n, err := node.Do(ctx, node.B().Publish().Channel(s.keys.notices()).Message("count").Build()).AsInt64()
		if err != nil {
			return 0, unavailable(op, err)
		}
		total += int(n)
	}
	return total, nil
}
