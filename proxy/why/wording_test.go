package why

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
)

func TestDetailTextRewordsStoredTexts(t *testing.T) {
	assert.Contains(t, DetailText(heldByCaller), "holds the key")
	assert.Contains(t, DetailText(heldByLikelyCaller), "probably holds the key")
	assert.Equal(t, "may still be running; the worker is stopping it, soon", DetailText(jobs.DetailStaleStopping+", soon"))
	assert.Equal(t, "one of 2 jobs from q", DetailText("one of 2 jobs: q or q"))
}

func TestPrintLeadsWithAStaleAttemptAndOmitsADefaultIdentity(t *testing.T) {
	const d = leaseclient.DefaultComponent
	l := Lock{
		Identity: leaseclient.Identity{
			TenantID: d, ProgramID: d, TargetNamespace: d, TargetID: "k", ActorName: d, WorkflowName: d, OperationClass: d,
		},
		Lost: []SidecarItem{{Detail: "may still be running"}},
	}
	printed := func() string {
		var out strings.Builder
		require.NoError(t, Answer{Locks: []Lock{l}}.Print(&out, "k"))
		return out.String()
	}

	assert.Contains(t, printed(), "k is free, but a stale attempt may still be running")
	assert.NotContains(t, printed(), "identity")

	l.Identity.TenantID = "acme"
	assert.Contains(t, printed(), "tenant acme")
}
