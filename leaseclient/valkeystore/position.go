package valkeystore

import (
	"context"
	"fmt"
	"math"
	"strconv"
	"strings"

	"github.com/starintel/fencerider/leaseclient"
)

var _ leaseclient.Turns = (*Store)(nil)

// maxDigest is the maximum length of a requeued job's message digest, in hexadecimal digits.
const maxDigest = 64

// requeueMarkerFormat is the format of a requeue marker, the value that preserves a requeued job's
// position in Valkey; see scripts/lib/turns.lua.
const requeueMarkerFormat = "%d %d %s %t %d"

// requeuesFormat is the format of the optional part of a requeue marker that holds the job's
// requeue count. Scripts don't read this part, and versions up to v0.15.0 ignore it.
const requeuesFormat = " r %s %d %q"

// neverTimedOutSuffix is appended to the requeue marker of a job that has
// [leaseclient.ReturnedJob.NeverTimedOut] set. Scripts don't read this suffix, and v0.18.0 ignores
// it.
const neverTimedOutSuffix = " n"

// ReportTurn implements [leaseclient.Turns].
func (s *Store) ReportTurn(ctx context.Context, r leaseclient.TurnReport) ([]leaseclient.ReturnedJob, error) {
	if err := validateReport(r); err != nil {
		return nil, err
	}
	a, err := s.do(ctx, call{
		op: "report job position", script: scripts.reportPosition, lockKey: r.Identity.LockKey(), identity: r.Identity, success: "turn",
		args: func(*layout, int) []string { return s.reportArguments(r) },
	})
	if err != nil {
		return nil, err
	}
	claimed := make([]leaseclient.ReturnedJob, len(r.Claims))
	for i, value := range a.rest[:min(len(a.rest), len(claimed))] {
		claimed[i] = s.parseRequeueMarker(value)
	}
	return claimed, nil
}

// validateReport checks the parts of a report that report_position.lua does not validate.
func validateReport(r leaseclient.TurnReport) error {
	if max(len(r.Returned), len(r.Claims)) > leaseclient.MaxTurns {
		return &leaseclient.InvalidError{
			Field: "turn", Reason: fmt.Sprintf("must have at most %[1]d requeued jobs and %[1]d claims", leaseclient.MaxTurns),
		}
	}
	digests := append([]string(nil), r.Claims...)
	for _, job := range r.Returned {
		digests = append(digests, job.Digest)
		if job.Requeues.Count > 0 {
			digests = append(digests, job.Requeues.Fingerprint)
		}
	}
	for _, digest := range digests {
		if digest == "" || len(digest) > maxDigest || strings.Trim(digest, "0123456789abcdef") != "" {
			return &leaseclient.InvalidError{Field: "digest", Reason: fmt.Sprintf("must have 1 to %d hexadecimal digits", maxDigest)}
		}
	}
	return nil
}

// maxScatteredTurns is the size of the "turns" hash up to which the claim of a scattered job restarts
// the grace period. A short-lived worker may claim only one job in each life, and runs none meanwhile.
const maxScatteredTurns = 16

// reportArguments returns the arguments of report_position.lua.
func (s *Store) reportArguments(r leaseclient.TurnReport) []string {
	since := ""
	if !r.Turn.Since.IsZero() {
		since = strconv.FormatInt(s.storeMicros(r.Turn.Since), 10)
	}
	restartsUpTo := math.MaxInt32
	if r.Scattered {
		restartsUpTo = maxScatteredTurns
	}
	args := []string{
		r.Turn.Waiter, since, millis(leaseclient.TurnLifetime), strconv.Itoa(leaseclient.MaxTurns),
		strconv.Itoa(restartsUpTo), strconv.Itoa(len(r.Returned)),
	}
	for _, job := range r.Returned {
		const waitedFor = 1
		value := fmt.Sprintf(requeueMarkerFormat, s.pinAnchor().micros(job.Since), waitedFor, job.Digest, job.Fresh, job.Overruns)
		value += formatRequeues(job.Requeues)
		if job.NeverTimedOut {
			value += neverTimedOutSuffix
		}
		args = append(args, leaseclient.NewID("job"), value)
	}
	return append(args, r.Claims...)
}

// parseRequeueMarker decodes a requeue marker. It returns the zero value if the marker is empty or
// corrupt.
func (s *Store) parseRequeueMarker(value string) leaseclient.ReturnedJob {
	var job leaseclient.ReturnedJob
	var since, waitedFor int64
	if _, err := fmt.Sscanf(value, requeueMarkerFormat, &since, &waitedFor, &job.Digest, &job.Fresh, &job.Overruns); err != nil {
		return leaseclient.ReturnedJob{}
	}
	job.Since = s.deliveryTime(since)
	job.Requeues = parseRequeues(value)
	job.NeverTimedOut = strings.HasSuffix(value, neverTimedOutSuffix)
	return job
}

// formatRequeues encodes a job's requeue count and last error for its requeue marker. It returns ""
// if the count is zero.
func formatRequeues(r leaseclient.Requeues) string {
	if r.Count <= 0 {
		return ""
	}
	text := strings.ToValidUTF8(r.Error[:min(len(r.Error), leaseclient.MaxRequeueError)], "")
	return fmt.Sprintf(requeuesFormat, r.Fingerprint, r.Count, text)
}

// parseRequeues extracts the requeue count from a requeue marker. It returns the zero value if the
// count is missing or corrupt.
func parseRequeues(value string) (r leaseclient.Requeues) {
	at := strings.Index(value, " r ")
	if at < 0 {
		return leaseclient.Requeues{}
	}
	if _, err := fmt.Sscanf(value[at:], requeuesFormat, &r.Fingerprint, &r.Count, &r.Error); err != nil || r.Count <= 0 {
		return leaseclient.Requeues{}
	}
	return r
}

// positionArgument encodes a job's position among the waiting jobs as an argument for acquire.lua.
// It returns "" if t is nil.
func (s *Store) positionArgument(t *leaseclient.Turn) string {
	if t == nil {
		return ""
	}
	since := strconv.FormatInt(s.storeMicros(t.Since), 10)
	if t.WillReport {
		since += "+"
	}
	return since + " " + t.Waiter
}
