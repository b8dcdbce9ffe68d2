package starintel

import (
	"fmt"
	"net/http"
	"path/filepath"
	"regexp"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

var acceptanceRule = regexp.MustCompile(`- \{database: starintel, documents: "target-acceptance:\*".*`)

func TestRuleForLaterServersLetsAnAcceptancePassWithoutValkey(t *testing.T) {
	t.Parallel()
	const id = "target-acceptance:1"
	store := harness.NewStore(t)
	w := store.WorldWithBuild("plain")
	names := Names{Database: w.DB, Unique: w.Queue}
	start := func(policy string) *harness.Sidecar {
		w.Policy = filepath.Join(t.TempDir(), "policy.yaml")
		harness.MustWrite(t, w.Policy, names.Policy(policy))
		s := w.Start("plain", "FENCERIDER_LEND_WAIT=1s", "FENCERIDER_WRITE_TIMEOUT=2s")
		s.WaitReady()
		return s
	}
	noteDispatch := func(s *harness.Sidecar) int {
		answer, err := s.Put(id, fmt.Sprintf(`{"_rev": %q, "target_id": "target-7", "last_dispatch_at": 1}`, w.Get(id)["_rev"]))
		require.NoError(t, err)
		return answer.Code
	}
	shipped := textOf(t, "deploy/policies/starintel-server.yaml")
	printed := acceptanceRule.FindString(textOf(t, "docs/starintel.md"))
	require.NotEmpty(t, printed, "docs/starintel.md shows no rule for acceptances")
	fenced, later := start(shipped), start(acceptanceRule.ReplaceAllLiteralString(shipped, printed))
	fenced.MustPut(id, `{"target_id": "target-7"}`)

	require.NoError(t, store.Cmd.Process.Signal(syscall.SIGSTOP))
	defer func() { require.NoError(t, store.Cmd.Process.Signal(syscall.SIGCONT)) }()

	assert.Equal(t, http.StatusCreated, noteDispatch(later), "also if the acceptance has a stamp")
	assert.NotEqual(t, http.StatusCreated, noteDispatch(fenced), "the shipped policy")
}
