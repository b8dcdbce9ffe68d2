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

// maxReports is the number of reports in a shard above which those of ended processes are deleted.
const maxReports = 1000

var putReport, readReports = mustScript("report"), mustScript("reports")

// keyOf hashes a name into a lock key, which selects the shard and names the keys.
func keyOf(name string) string {
	digest := sha256.Sum256([]byte(name))
	return leaseclient.LockKeyPrefix + base64.RawURLEncoding.EncodeToString(digest[:])
}

// PutReport replaces the report of a process. The activity expires after the given time; an empty one says that the process has ended.
func (s *Store) PutReport(ctx context.Context, process, about, activity string, keep time.Duration) error {
	if len(about)+len(activity) > leaseclient.MaxReportBytes || keep < time.Millisecond {
		return &leaseclient.InvalidError{
			Field:  "report",
			Reason: fmt.Sprintf("must have at most %d bytes, and be kept for 1 ms or more", leaseclient.MaxReportBytes),
		}
	}
	_, err := s.read(ctx, call{
		op: "write report", script: putReport, lockKey: keyOf(process), success: "written",
		args: func(*layout, int) []string { return []string{about, activity, millis(keep), strconv.Itoa(maxReports)} },
	})
	return err
}

// Report returns the last report of a process, running or not. The report is zero if the store has none.
func (s *Store) Report(ctx context.Context, process string) (leaseclient.Report, error) {
	found, err := s.reports(ctx, call{lockKey: keyOf(process)})
	if len(found) == 0 {
		return leaseclient.Report{}, err
	}
	return found[0], nil
}

// Reports returns the reports of one shard whose activity has not expired.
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

// Watchers counts the calls of [Store.Watch] that are connected to the namespace, in all processes and versions. It publishes a dummy
// message and counts the receivers, because the store's user may not list subscribers.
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
