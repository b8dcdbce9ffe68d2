package operations

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/proxy/control"
)

func TestRefusedBulkIsOneDroppedResult(t *testing.T) {
	t.Parallel()
	s := harness.StartWithPolicy(t, harness.KeyedPolicy)
	job := harness.TakeFromNewQueue(t, s, "-jobs", `{"t":"x"}`)
	docs := make([]string, 200)
	for n := range docs {
		docs[n] = fmt.Sprintf(`{"_id":"fenced-%d","t":"item-%[1]d"}`, n)
	}

	harness.SendThrough(s, http.MethodPost, "/_bulk_docs", `{"docs":[`+strings.Join(docs, ",")+`]}`)
	require.NoError(t, job.Ack(false))
	harness.WaitForCommandOutput(s, "status", "; dropped results")

	var status control.Status
	_, out := harness.RunSocketCommand(s, "status --json")
	require.NoError(t, json.Unmarshal([]byte(out), &status), out)
	require.Equal(t, 1, status.LostTotal)
	assert.Equal(t, "item-0", status.LostResults[0].TargetID)
	assert.Contains(t, status.LostResults[0].Cause, "one of 200 documents refused")
}
