package operations

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/fence"
)

func TestWhyNamesTheOriginsOfADocument(t *testing.T) {
	t.Parallel()
	p := harness.NewPipeline(t)
	c := p.StartStoringWorker()
	_, later := p.TwoScans("page")
	last := p.Scan("b", "other", "page")["page"]
	c.StoreResults(later["page"], last)
	sender := last.Headers[fence.HeaderLeaseID].(string)

	code, out := harness.ExitCode(p.Command([]string{p.PolicyFile(harness.StorerPolicy)}, "why", "--all-owners", "--document", p.DB+"/page"))

	require.Zero(t, code, out)
	assert.Regexp(t, `origin +b \(actor scanner\), token 1, `+sender+`, sent by .*\n +origin +a \(actor scanner\), token 2\n`, out)

	onlyStorer := p.StartSidecar(harness.StorerPolicy, "FENCERIDER_LEASE_ACTOR_NAME=storer")
	shown := harness.WaitForCommandOutput(onlyStorer, "why --document "+p.DB+"/page", "unknown or outside your scope, token 1", "unknown or outside your scope, token 2")
	assert.NotContains(t, shown, sender)
	assert.NotContains(t, shown, "scanner")
}
