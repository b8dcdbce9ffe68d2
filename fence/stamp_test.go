package fence

import (
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

func TestStampOfADocumentNeedsItsLockLeaseTokenAndCommit(t *testing.T) {
	stamp := Stamp{LockKey: "k", LeaseID: "l", Token: 7, ExecutionID: "e", TraceID: "t", CommitID: "c", AcceptedAt: 1000, NotAfter: 6000}
	parsed, err := ParseDocument(stamp.Document())
	require.NoError(t, err)
	assert.Equal(t, stamp, parsed)

	for field, required := range map[string]bool{
		"lock_key": true, "lease_id": true, "fencing_token": true, "commit_id": true, "execution_id": false, "trace_id": false,
	} {
		var fields map[string]json.RawMessage
		require.NoError(t, json.Unmarshal(stamp.Document(), &fields))
		require.Contains(t, fields, field)
		delete(fields, field)
		without, err := json.Marshal(fields)
		require.NoError(t, err)
		_, err = ParseDocument(without)
		assert.Equal(t, required, err != nil, "without %s: %v", field, err)
	}
}

// A repeated write has the same bytes only if its settler rebuilds the writer's stamp.
func TestSettlerRebuildsTheStampOfTheWriter(t *testing.T) {
	log := &tap{}
	var rebuilt Stamp
	settler := &recorder{answer: func(e leaseclient.Entry) (leaseclient.Outcome, error) {
		rebuilt = StampOf(e)
		return leaseclient.OutcomeConfirmed, nil
	}}
	tapped(t, log, settler, func(t *testing.T, c *Coordinator) {
		a := begin(t, c, log.lease(1), "c1")[0]
		c.Abandon(a).Wait(t.Context())
		assert.Equal(t, a.Stamp, rebuilt)
	})
}
