package proxy

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/proxy/journal"
)

func TestKindsAreBoundedAndTheSlowestComesFirst(t *testing.T) {
	m := NewMetrics("test").Runs

	for n := range 100 {
		m.Count(jobs.Record{IsRun: true, Outcome: jobs.Acknowledged, Label: jobs.Label{Kind: fmt.Sprint("kind-", n)}, InHand: time.Second})
	}
	m.Count(jobs.Record{IsRun: true, Outcome: jobs.Repeated, Label: jobs.Label{Kind: "kind-3"}, InHand: time.Minute})
	m.Count(jobs.Record{Outcome: jobs.ResultLost, Label: jobs.Label{Kind: "kind-3"}})

	kinds := m.slowest()
	require.Len(t, kinds, maxTimedKinds+1)
	assert.Equal(t, "kind-3 2 30500 1m0s", fmt.Sprint(kinds[0].Kind, " ", kinds[0].Runs, kinds[0].MeanMS(), kinds[0].Longest))
	assert.Equal(t, "(other) 80", fmt.Sprint(kinds[1].Kind, " ", kinds[1].Runs))
}

// BenchmarkRecordOfAHealthyRun measures what the metrics and the journal do for an acknowledged job.
func BenchmarkRecordOfAHealthyRun(b *testing.B) {
	m, failed := NewMetrics("test").Runs, journal.NewWriter(journal.Options{})
	r := jobs.Record{IsRun: true, Outcome: jobs.Acknowledged, Token: 7, Label: jobs.Label{Kind: "tasks.ship"}, InHand: time.Second}
	for b.Loop() {
		m.Count(r)
		failed.Add(r)
	}
}
