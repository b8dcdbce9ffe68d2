package model

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"
)

// defaultWorld has jobs that publish messages, a registry, and one failover. BOUND is the arrival bound in ticks. With
// READS a worker reads when it is told of its lease. With REVOKES or RELEASES a third process ends a lease.
const defaultWorld = "JOBS=1 DOCUMENTS=0 REGISTRY=1 COMMITS=2 BOUND=1 FAILOVERS=1 CRASHES=0 REVOKES=0 RELEASES=0 READS=0"

// The worlds in which all promises hold, as changes of the default one. All faults in one world have too many states.
const (
	steadyJobs     = "FAILOVERS=0 COMMITS=3 CRASHES=1 REVOKES=1 READS=1"
	steadyLeases   = "FAILOVERS=0 COMMITS=3 CRASHES=1 JOBS=0 DOCUMENTS=1 BOUND=2"
	revokedJobs    = "REVOKES=1"
	revokedLeases  = "REVOKES=1 JOBS=0 DOCUMENTS=1"
	releasedLeases = "RELEASES=1 JOBS=0"
	trustedStore   = "REGISTRY=0 REVOKES=1"
	crashes        = "CRASHES=1 READS=1 DOCUMENTS=1"
)

var worlds = []string{steadyJobs, steadyLeases, revokedJobs, revokedLeases, releasedLeases, trustedStore, crashes}

// invariant is the model's name for a promise of docs/guarantees.md.
type invariant string

const (
	noStaleWrite invariant = "no_stale_write"
	noLostWrite  invariant = "no_lost_write"
	order        invariant = "order"
	tokensRise   invariant = "tokens_rise"
	trueRefusal  invariant = "true_refusal"
)

// change turns one switch of the model on, in one of the worlds. That breaks a promise.
type change struct {
	name, world string
	breaks      invariant
}

// rules are the rules of the code. Each has its function or script, and the bug of e2e/mutate that removes it there.
var rules = []struct {
	change
	code, bug string
}{
	{change{"WITHOUT_LEASE_CHECK", steadyLeases, noStaleWrite}, "begin.lua", "only the current lease commits"},
	{change{"WITHOUT_LOG", steadyLeases, noLostWrite}, "begin.lua", "an accepted commit is in the log with its effect"},
	{change{"WITHOUT_TAKEOVER", steadyLeases, order}, "begin.lua", "the writes of a predecessor come first"},
	{change{"WITHOUT_ARRIVAL_BOUND", steadyLeases, order}, "Read", "a writer sends no document after not_after"},
	{change{"WITHOUT_NOT_AFTER", steadyLeases, trueRefusal}, "claim.lua", "a settler sends nothing before not_after"},
	{change{"WITHOUT_CLAIM", steadyLeases, order}, "claim.lua", "a lock has one settler at a time"},
	{change{"WITHOUT_CLAIM_END", steadyLeases, order}, "finish", "a settler sends nothing after its claim"},
	{change{"WITHOUT_STAY", steadyLeases, order}, "end.lua", "a writer ends no commit while a settler may send it"},
	{change{"WITHOUT_HOLD", steadyLeases, order}, "Abandon", "new commits wait for an abandoned commit"},
	{change{"WITHOUT_STORED_REFUSAL", steadyLeases, trueRefusal}, "verifyRefusal", "a refusal waits until the store has its ending"},
	{change{"WITHOUT_PRESENCE", steadyJobs, order}, "awaitEarlier", "settlement waits for the presence queue"},
	{change{"WITHOUT_SETTLE_BEFORE", steadyJobs, order}, "settleBefore", "a worker reads everything that earlier leases had accepted"},
	{change{"WITHOUT_PAUSE", releasedLeases, order}, "begin.lua", "nothing is accepted right after a restart"},
	{change{"WITHOUT_PROOF", releasedLeases, order}, "valid", "a settler sends within the arrival bound of its latest claim"},
	{change{"WITHOUT_JUMP", revokedJobs, tokensRise}, "safe_counter", "jump - tokens lie above all that an earlier history has reserved"},
	{change{"WITHOUT_RELEASED", trustedStore, noStaleWrite}, "register", "a process refuses the lease that it has released"},
	{change{"WITHOUT_ASK", revokedJobs, noStaleWrite}, "registerOrLookUp", "ask - a job's lease that survives a restart is compared with the registry"},
	{change{"WITHOUT_SHARED", revokedJobs, noStaleWrite}, "job_mark", "shared - the successor of a lease that others have ended is registered"},
	{change{"WITHOUT_SECOND_REVOKE", revokedLeases, noStaleWrite}, "invalidateAgain", "a revocation is repeated when the registry has it"},
}

// exceptions are the counterexamples that remain. Each names the section of the manual that
// documents it, and the test that reproduces it on real servers. TestEveryLinkInTheTreeResolves in
// e2e/manual checks that the sections exist.
var exceptions = []struct {
	change
	section, test string
}{
	{
		change{"STRICT_REJECTED", steadyJobs, trueRefusal},
		"docs/known-limits.md#a-nacked-message-can-still-arrive",
		"e2e.TestRejectedMessageArrivesIfItsSidecarCannotRecordTheNack",
	},
	{
		change{"STRICT_LOST", crashes, noLostWrite},
		"docs/known-limits.md#an-unconfirmed-write-can-be-lost",
		"e2e.TestForgottenWriteIsLostWithItsSidecar",
	},
	{
		change{"STRICT_UNREAD", crashes, order},
		"docs/known-limits.md#a-write-can-arrive-after-the-next-lease-holder-has-read",
		"e2e.TestForgottenWriteArrivesAfterTheNextHolderHasRead",
	},
	{
		change{"STRICT_GRACE", revokedJobs, order},
		"docs/known-limits.md#a-message-can-arrive-after-the-next-lease-holders-messages",
		"e2e.TestForgottenMessageOfAJobFollowsThatOfTheNextJob",
	},
	{
		change{"STRICT_LOST_ENDING", releasedLeases, order},
		"docs/known-limits.md#a-refused-write-can-arrive-after-all",
		"e2e.TestRefusedWriteArrivesLateIfTheStoreLosesItsOutcome",
	},
	{
		change{"STRICT_UNTOLD_RELEASE", releasedLeases, noStaleWrite},
		"docs/known-limits.md#a-released-lease-can-be-used-again",
		"leaseclient/valkeystore.TestReleaseThatNeitherServerHasLeavesItsLeaseToOtherProcesses",
	},
	{
		change{"STRICT_TRUSTED_STORE", trustedStore, noStaleWrite},
		"docs/known-limits.md#without-a-registry-a-revoked-lease-can-be-used-again",
		"leaseclient/valkeystore.TestTrustedStoreRevivesALeaseForAHolderThatHasMissedItsEnd",
	},
}

// changes returns those of all rules and exceptions.
func changes() (all []change) {
	for _, r := range rules {
		all = append(all, r.change)
	}
	for _, e := range exceptions {
		all = append(all, e.change)
	}
	return all
}

func TestInvariantsHoldInEveryState(t *testing.T) {
	t.Parallel()
	for _, world := range worlds {
		t.Run(world, func(t *testing.T) {
			t.Parallel()
			broken, steps := search(t, world, forAllStates)
			assert.Empty(t, broken, steps)
		})
	}
}

func TestEachRuleAndExceptionIsNeeded(t *testing.T) {
	t.Parallel()
	for _, c := range changes() {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			require.Contains(t, worlds, c.world, "the promises must hold without the change")
			broken, steps := search(t, c.world+" "+c.name+"=1", forCounterexample)
			assert.Equal(t, c.breaks, broken, steps)
		})
	}
}

func TestTablesHaveEverySwitchOfTheModel(t *testing.T) {
	for _, name := range switchName.FindAllString(source, -1) {
		assert.True(t, slices.ContainsFunc(changes(), func(c change) bool { return c.name == name }), name)
	}
}

func TestEachRuleHasCodeAndMutant(t *testing.T) {
	type bug struct{ Rule, File string }
	var bugs []bug
	require.NoError(t, yaml.Unmarshal([]byte(read(t, "e2e/mutate/testdata/*.yaml")), &bugs))

	for _, r := range rules {
		i := slices.IndexFunc(bugs, func(b bug) bool { return b.Rule == r.bug })
		require.NotEqual(t, -1, i, "%s: no injected bug %q", r.name, r.bug)
		file := bugs[i].File
		assert.True(t, filepath.Base(file) == r.code || strings.Contains(read(t, file), " "+r.code+"("), "%s has no %s", file, r.code)
		assert.Regexp(t, `\b`+strings.TrimPrefix(r.name, "WITHOUT_")+`\b`, read(t, file), "a comment in %s must name the rule", file)
	}
}

func TestEachExceptionIsDocumentedAndTested(t *testing.T) {
	for _, e := range exceptions {
		assert.Contains(t, e.section, "docs/known-limits.md#", e.name)
		folder, test, _ := strings.Cut(e.test, ".")
		assert.Equal(t, 1, strings.Count(read(t, folder+"/*_test.go"), "func "+test+"("), e.test)
	}
}

// read returns the text of all files of the checkout that match a pattern.
func read(t *testing.T, pattern string) string {
	t.Helper()
	files, err := filepath.Glob(filepath.Join("..", "..", pattern))
	require.NoError(t, err)
	require.NotEmpty(t, files, pattern)
	var all strings.Builder
	for _, file := range files {
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		all.Write(text)
	}
	return all.String()
}
