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
	"github.com/starintel/fencerider/proxy/audit"
)

func TestDefaultAuditHasEveryRequestAndTheFirstRefusalOfEachLease(t *testing.T) {
	t.Parallel()
	const leases, lateWrites = 25, 3
	w := harness.NewWorld(t)
	s := w.Start("guarded", "FENCERIDER_LOG_LEVEL=info")
	s.WaitReady()

	var ids []string
	for i := range leases {
		id := s.MustAcquire(fmt.Sprintf(`{"target_id":"order-%d"}`, i))
		require.Equal(t, http.StatusOK, s.Control("/v1/leases/release", `{"lease_id":"`+id+`"}`).Code)
		for range lateWrites {
			r, err := http.NewRequest(http.MethodPut, "http://"+s.Couch+"/"+w.DB+"/late", strings.NewReader("{}"))
			require.NoError(t, err)
			w.SetCredentials(r)
			r.Header.Set("Fencerider-Lease", id)
			a, err := w.Send(r)
			require.NoError(t, err)
			require.Equal(t, "lease_lost", a.JSON()["code"], "%+v", a)
		}
		ids = append(ids, id)
	}
	s.Stop()

	events, refusals := map[string][]audit.Type{}, 0
	for text := range strings.Lines(s.Logs()) {
		var line struct{ Event audit.Event }
		if json.Unmarshal([]byte(text), &line) != nil || line.Event.PrincipalClass != audit.ClassLocal {
			continue
		}
		events[line.Event.LeaseID] = append(events[line.Event.LeaseID], line.Event.EventType)
		if line.Event.EventType == audit.TypeCommitRejected {
			refusals++
		}
	}
	for _, id := range ids {
		assert.Subset(t, events[id], []audit.Type{audit.TypeAcquire, audit.TypeRelease, audit.TypeCommitRejected}, id)
	}
	assert.Less(t, refusals, leases*lateWrites, "further refusals are counted")
}
