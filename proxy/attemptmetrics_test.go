package proxy

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/jobs"
)

func TestKindsAreBoundedAndRankedByAckedAttempts(t *testing.T) {
	m := NewMetrics("test").Attempts

	for n := range 100 {
		m.Observe(jobs.Record{IsAttempt: true, Outcome: jobs.Acknowledged, Label: jobs.Label{Kind: fmt.Sprint("kind-", n)}, AtWorker: time.Second})
	}
	m.Observe(jobs.Record{IsAttempt: true, Outcome: jobs.Acknowledged, Label: jobs.Label{Kind: "kind-3"}, AtWorker: time.Minute})
	m.Observe(jobs.Record{IsAttempt: true, Outcome: jobs.Repeated, Label: jobs.Label{Kind: "kind-4"}, AtWorker: time.Hour})
	m.Observe(jobs.Record{IsAttempt: true, Outcome: jobs.Acknowledged, Error: "Timeout", Label: jobs.Label{Kind: "kind-5"}, AtWorker: time.Hour})
	m.Observe(jobs.Record{Outcome: jobs.ResultLost, Label: jobs.Label{Kind: "kind-3"}})

	kinds := m.slowestKinds()
	require.Len(t, kinds, maxTimedKinds+1)
	assert.Equal(t, "kind-3 2 30500 1m0s", fmt.Sprint(kinds[0].Kind, " ", kinds[0].Runs, kinds[0].Mean().Milliseconds(), kinds[0].Longest))
	assert.Equal(t, "(other) 80", fmt.Sprint(kinds[1].Kind, " ", kinds[1].Runs))
}
