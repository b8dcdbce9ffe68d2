package bench

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

// BenchmarkMaxRequeues compares the sidecar's CPU time for a healthy job under a rule with max_requeues and under one without.
func BenchmarkMaxRequeues(b *testing.B) {
	const jobs, field = 200, "max_requeues: 5"
	w := harness.NewWorldWithBuild(b, "plain")
	w.WithJobs(field)
	limited, err := os.ReadFile(w.Policy)
	require.NoError(b, err)
	unlimited := w.Policy + ".unlimited"
	harness.MustWrite(b, unlimited, strings.Replace(string(limited), field+", ", "", 1))
	peers := []*peer{{name: "without"}, {name: "with"}}
	for i, file := range []string{unlimited, w.Policy} {
		s := jobSidecar(w, w.Build, "FENCERIDER_POLICY_FILE="+file)
		peers[i].pids = []int{s.Cmd.Process.Pid}
		peers[i].work = comparedSidecar{Sidecar: s}.jobRunner(peers[i], 8, jobs)
	}

	rounds(b, peers, jobs, "job", func(p *peer, _ int) { p.work() })
	b.ReportMetric(peers[1].cpu.Seconds()/peers[0].cpu.Seconds(), "cpu_of_without")
}
