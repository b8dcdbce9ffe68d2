package audit

import (
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/starintel/fencerider/leaseclient"
)

func TestLogWithoutSinkSamplesOnlyRoutineEvents(t *testing.T) {
	const n = 100
	refused := func(leaseID string, code leaseclient.Code) Event {
		return CommitRefused("couch", leaseclient.Owner{}, leaseclient.Ref{LeaseID: leaseID}, code)
	}
	request := func(by PrincipalClass, code leaseclient.Code) func(string) Event {
		return func(string) Event { return Event{EventType: TypeAcquire, Code: code, PrincipalClass: by} }
	}
	for name, c := range map[string]struct {
		event func(id string) Event
		shown int
	}{
		"the control socket": {request(ClassLocal, leaseclient.CodeAcquired), n},
		"an API key":         {request(ClassAPIKey, leaseclient.CodeRateLimited), n},
		"no credential":      {request(ClassAnonymous, leaseclient.CodeInvalidCredential), 10},
		"leases of jobs":     {request(ClassSystem, leaseclient.CodeAcquired), 10},
		"many leases":        {func(id string) Event { return refused(id, leaseclient.CodeLost) }, n},
		"one lease":          {func(string) Event { return refused("lease_1", leaseclient.CodeLost) }, 1 + 10},
		"no lease":           {func(string) Event { return refused("", leaseclient.CodePolicyDenied) }, 10},
		"first stamps":       {func(id string) Event { return FirstStamp(leaseclient.Owner{}, leaseclient.Ref{LeaseID: id}) }, 10},
	} {
		l, logs := newLog(t, func() time.Time { return time.Unix(1_700_000_000, 0) })
		for i := range n {
			l.Record(c.event("lease_" + strconv.Itoa(i)))
		}
		require.NoError(t, l.Close())

		counted := 0
		for _, line := range logs.FilterMessageSnippet("suppressed repeated").All() {
			counted += int(line.ContextMap()["count"].(int64))
		}
		assert.Equal(t, c.shown, logs.FilterMessage("audit").Len(), name)
		assert.Equal(t, n-c.shown, counted, name)
	}
}

func TestRefusedLeasesAreRememberedWithinABound(t *testing.T) {
	var r refusals
	busy := refusal{"lease_busy", leaseclient.CodeLost}
	require.True(t, r.recordFirst(busy))
	assert.True(t, r.recordFirst(refusal{busy.leaseID, leaseclient.CodeUnavailable}), "another code")

	for i := range 5 * maxRefusedLeases {
		require.True(t, r.recordFirst(refusal{strconv.Itoa(i), leaseclient.CodeLost}))
		require.False(t, r.recordFirst(busy), "a lease that goes on writing stays known")
	}
	assert.LessOrEqual(t, len(r.newer)+len(r.older), 2*maxRefusedLeases)
}

func TestWarnLevelLogsOnlyInvalidations(t *testing.T) {
	core, logs := observer.New(zap.WarnLevel)
	l := New(Options{Logger: zap.New(core)})

	l.Record(Event{EventType: TypeAcquire, Code: leaseclient.CodeAcquired, PrincipalClass: ClassLocal})
	l.Record(Event{EventType: TypeRevoke, Code: leaseclient.CodeAccessDenied, PrincipalClass: ClassLocal})
	require.NoError(t, l.RecordDurably(t.Context(), Event{EventType: TypeRevoke, Code: leaseclient.CodeRevoked, PrincipalClass: ClassAPIKey}))
	require.NoError(t, l.Close())

	assert.Equal(t, 2, logs.FilterMessage("audit").Len())
}
