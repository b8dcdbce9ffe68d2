package e2e

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/fence"
)

func TestWhyNamesTheOriginsOfADocument(t *testing.T) {
	t.Parallel()
	p := newPipeline(t)
	c := p.startStoringWorker()
	_, later := p.twoScans("page")
	last := p.scan("b", "other", "page")["page"]
	c.store(later["page"], last)
	sender := last.Headers[fence.HeaderLeaseID].(string)

	code, out := harness.ExitCode(p.Command([]string{p.policyFile(storerPolicy)}, "why", "--all-owners", "--document", p.DB+"/page"))

	require.Zero(t, code, out)
	assert.Regexp(t, `origin +b \(actor scanner\), token 1, `+sender+`, sent by .*\n +origin +a \(actor scanner\), token 2\n`, out)

	onlyStorer := p.startWith(storerPolicy, "FENCERIDER_LEASE_ACTOR_NAME=storer")
	shown := waitForCommandOutput(onlyStorer, "why --document "+p.DB+"/page", "unknown or outside your scope, token 1", "unknown or outside your scope, token 2")
	assert.NotContains(t, shown, sender)
	assert.NotContains(t, shown, "scanner")
}
