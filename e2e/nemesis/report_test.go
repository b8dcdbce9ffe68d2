package nemesis

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

// knownFailureMode is a kind of fault that is known from production. note says what a run cannot do of it,
// and tests are its own tests.
type knownFailureMode struct {
	what  string
	tests []string
	note  string
}

// field lists the faults that leases and fences meet in production, numbered from 1. allFaults
// has at least one fault for each of them.
var field = []knownFailureMode{
	{what: "worker stopped"},
	{what: "sidecar stopped"},
	{what: "both stopped, in the middle of a change"},
	{what: "lease store stopped"},
	{what: "worker, sidecar, lease store and broker killed", tests: []string{"e2e/nemesis.TestPublishersUnderLoadAndFaults"}},
	{what: "pause between the check and the forward", tests: []string{"e2e.TestStoppedPublisherNeverLandsAfterItsSuccessor", "e2e.TestStoppedWriterNeverLandsAfterItsSuccessor"}},
	{what: "pause between a grant and its answer", tests: []string{"leaseclient/valkeystore.TestRace02AcquireWhoseReplyIsLostIsFoundByItsRequestID"}},
	{what: "partitions, both ways and one way"},
	{what: "slow link, half-open TCP, a body of a byte a second", tests: []string{"proxy/api.TestBodyThatComesTooSlowlyIsRefusedAndTheConnectionEnds", "rabbit.TestPublishesPassWhileDeliveriesAreBackedUp", "rabbit.TestWorkerThatNeverReadsIsDisconnected", "rabbit.TestSilentBrokerIsDisconnected"}},
	{what: "answer lost after its request was done"},
	{what: "clock of the lease store set, jumping, frozen", tests: []string{"e2e.TestStoreClockJumpsOrStops"}},
	{what: "clock of the sidecar's host set", tests: []string{"e2e/nemesis.TestSidecarClockStep"}, note: "as its process sees it"},
	{what: "suspension of the machine", tests: []string{"e2e/nemesis.TestSidecarThatWakesFromASuspension", "leaseclient.TestKeeperCountsSuspension"},
		note: "as the process sees it: it stands still, and its monotonic clock does not count that. To suspend the machine itself, its kernel and its network with it, another kernel is needed than the one that the run is on"},
	{what: "no processor time, blocked event loop"},
	{what: "restart of the lease store: AOF synced each second, none, truncated"},
	{what: "failover to a replica that lags, and to one that was never in step", tests: []string{"e2e.TestPromotedStaleReplicaNeverCommitsAlongsideOldPrimary"}},
	{what: "FLUSHALL, SCRIPT FLUSH, keys deleted by hand, rights taken away", tests: []string{"e2e.TestFlushedStoreIsClosedExplainedAndRecovered", "e2e.TestCounterThatWasDeletedByHandClosesTheNamespace"}},
	{what: "memory full: noeviction, volatile-*", tests: []string{"e2e.TestStoreFailures"}},
	{what: "script of another client"},
	{what: "disk of the lease store full"},
	{what: "worker that goes on, with new connections, many channels, transactions", tests: []string{"rabbit.TestPipeliningDoesNotGetRoundTheFence", "rabbit.TestTransactionIsDecidedAtItsCommit"}, note: "every worker of a run goes on without its lease"},
	{what: "two sidecars with one name"},
	{what: "ways round the fence", tests: []string{"couch/request.TestEffectiveMethod", "couch/request.TestNothingThatCanWriteIsClassedAsARead", "couch/request.TestEveryEndpointWithEveryMethod", "rabbit.TestCCAndBCCNeedTheLeaseToo"}},
	{what: "lease taken away in the middle of a write"},
	{what: "sidecar ended in the middle of a write, once and twice"},
	{what: "lease store restored from a backup", tests: []string{"e2e.TestOldSnapshotRestoredOverNewerData"}},
	{what: "slow CouchDB: a write arrives after its connection was cut, and its answer is lost", tests: []string{"couch/docwrite.TestModel"}},
}

// TestFieldIsCovered checks that runs do every known kind of fault, and that a report names only
// tests that exist.
func TestFieldIsCovered(t *testing.T) {
	t.Parallel()
	names := map[string]bool{}
	for _, f := range slices.Concat(allFaults, pauses) {
		if names[f.name] || f.no < 1 || f.no > len(field) {
			t.Errorf("%d %s: twice, or of no known kind", f.no, f.name)
		}
		names[f.name] = true
	}
	for i, k := range field {
		if !slices.ContainsFunc(slices.Concat(allFaults, pauses), func(f fault) bool { return f.no == i+1 }) {
			t.Errorf("%d, %s: no run does it", i+1, k.what)
		}
		for _, name := range k.tests {
			dir, test, _ := strings.Cut(name, ".")
			files, err := filepath.Glob(filepath.Join(dir, "*_test.go"))
			require.NoError(t, err)
			if !slices.ContainsFunc(files, func(file string) bool {
				raw, err := os.ReadFile(file)
				return err == nil && bytes.Contains(raw, []byte("\nfunc "+test+"(t *testing.T)"))
			}) {
				t.Errorf("%s: there is no %s", k.what, name)
			}
		}
	}
}

// isIsolated reports whether no other fault overlapped a fault. The pauses do not count, since they
// never end.
func (r *result) isIsolated(f injectedFault) bool {
	return !slices.ContainsFunc(r.Faults, func(o injectedFault) bool {
		return o != f && o.No != pauses[0].no && o.At < f.At+f.Took && f.At < o.At+o.Took
	})
}

// writeReport writes the report of a run, as Markdown and as JSON. duration is the requested
// length of the run.
func writeReport(t *testing.T, r *result, duration time.Duration) {
	t.Helper()
	path := os.Getenv("FENCERIDER_TEST_NEMESIS_REPORT")
	if path == "" {
		path = filepath.Join(t.TempDir(), "nemesis-report.md")
	}
	var b strings.Builder
	fmt.Fprintf(&b, "# Nemesis report\n\n%s, seed %d, build %s", r.Duration, r.Seed, r.Build)
	if out, err := exec.Command("git", "rev-parse", "--short", "HEAD").Output(); err == nil {
		fmt.Fprintf(&b, " of %s", bytes.TrimSpace(out))
	}
	fmt.Fprintf(&b, ", %s.", time.Now().UTC().Format("2 January 2006"))
	if duration > 0 {
		fmt.Fprintf(&b, " Repeat it with `make nemesis-long DURATION=%v SEED=%d`.", duration, r.Seed)
	}
	fmt.Fprintf(&b, "\n\nFive sidecars with three workers each; TTL %v, arrival bound %v. One worker of each reads one document that they share, thinks for up to two seconds and writes it back over whatever revision is there; one publishes messages under one lock in the same way; one writes documents, several at once, attachments and messages over %d locks, whose leases run out, are given back, and taken away. No worker looks whether it still has its lease. Every five seconds one of those in the middle of a change stands still, together with its sidecar, until another has written.\n\n", nemesisTTL, nemesisBound, nemesisTargets)
	fmt.Fprintf(&b, "**%d of %d acknowledged updates of the shared document were lost.**\n\n| check | violations |\n|---|---|\n", r.Lost, r.Updates)
	for _, c := range checkers {
		fmt.Fprintf(&b, "| %s | %d |\n", c.name, len(r.Violations[c.name]))
	}
	for _, c := range checkers {
		for _, v := range r.Violations[c.name][:min(len(r.Violations[c.name]), 50)] {
			fmt.Fprintf(&b, "\n- %s\n", v)
		}
	}
	table := func(title string, m map[string]int) {
		fmt.Fprintf(&b, "\n## %s\n\n| | |\n|---|---|\n", title)
		for _, k := range sorted(m) {
			fmt.Fprintf(&b, "| %s | %d |\n", k, m[k])
		}
	}
	fmt.Fprintf(&b, "\n## Faults that the field knows\n\n| | fault | how often | of these alone | tests of its own, and what is not in a run |\n|---|---|---|---|---|\n")
	for i, k := range field {
		times, single, kinds := 0, 0, map[string]int{}
		for _, f := range r.Faults {
			if f.No == i+1 && f.Happened != "" {
				times++
				kinds[f.Name]++
				if r.isIsolated(f) {
					single++
				}
			}
		}
		fmt.Fprintf(&b, "| %d | **%s** | %d | %d | %s |\n", i+1, k.what, times, single, strings.Trim(strings.Join(k.tests, ", ")+"; "+k.note, "; "))
		for _, name := range sorted(kinds) {
			fmt.Fprintf(&b, "| | %s | %d | | |\n", name, kinds[name])
		}
	}
	table("Operations", r.Operations)
	table("What workers were answered", r.Verdicts)
	fmt.Fprintf(&b, "\n## Faults\n\n| at | took | sidecar | fault | what shows that it happened |\n|---|---|---|---|---|\n")
	for _, f := range r.Faults {
		where := fmt.Sprint(f.Slot)
		if f.Slot < 0 {
			where = "all"
		}
		fmt.Fprintf(&b, "| %s | %s | %s | %s | %s |\n", f.At, f.Took, where, f.Name, strings.ReplaceAll(f.Happened, "|", "/"))
	}
	raw, err := json.MarshalIndent(r, "", "  ")
	require.NoError(t, err)
	harness.MustWrite(t, path, b.String())
	harness.MustWrite(t, strings.TrimSuffix(path, ".md")+".json", string(raw)+"\n")
	t.Logf("report: %s", path)
}
