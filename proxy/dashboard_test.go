package proxy

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// queryOfPanel returns the first query of a panel of the dashboard, for all sidecars and an interval of four minutes.
func queryOfPanel(t *testing.T, title string) string {
	t.Helper()
	raw, err := os.ReadFile("../deploy/grafana/fencerider.json")
	require.NoError(t, err)
	var board struct {
		Panels []struct {
			Title   string
			Targets []struct{ Expr string }
		}
	}
	require.NoError(t, json.Unmarshal(raw, &board))
	for _, p := range board.Panels {
		if p.Title == title {
			return strings.NewReplacer("$job", ".*", "$instance", ".*", "$__rate_interval", "4m").Replace(p.Targets[0].Expr)
		}
	}
	require.FailNow(t, "the dashboard has no panel "+title)
	return ""
}

// runsOfANight has a kind whose first run ends at minute 10, and one that runs each minute.
const runsOfANight = `tests:
  - interval: 1m
    input_series:
      - {series: 'fencerider_job_in_hand_seconds_sum{kind="nightly"}', values: '_x10 1.25x5'}
      - {series: 'fencerider_job_in_hand_seconds_count{kind="nightly"}', values: '_x10 1x5'}
      - {series: 'fencerider_job_in_hand_seconds_bucket{kind="nightly",le="1"}', values: '_x10 0x5'}
      - {series: 'fencerider_job_in_hand_seconds_bucket{kind="nightly",le="5"}', values: '_x10 1x5'}
      - {series: 'fencerider_job_in_hand_seconds_bucket{kind="nightly",le="+Inf"}', values: '_x10 1x5'}
      - {series: 'fencerider_job_in_hand_seconds_sum{kind="steady"}', values: '900+2x15'}
      - {series: 'fencerider_job_in_hand_seconds_count{kind="steady"}', values: '100+1x15'}
    promql_expr_test:
      - {eval_time: 11m, expr: %q, exp_samples: [{labels: '{kind="nightly"}', value: 1.25}, {labels: '{kind="steady"}', value: 2}]}
      - {eval_time: 11m, expr: %q, exp_samples: [{labels: '{kind="nightly"}', value: 3}]}
`

func TestDashboardShowsFirstAttemptOfKindAndMean(t *testing.T) {
	leasetest.RequireTool(t, "promtool", "--version")
	file := filepath.Join(t.TempDir(), "test.yaml")
	text := fmt.Sprintf(runsOfANight, queryOfPanel(t, "Mean attempt duration by job kind"), queryOfPanel(t, "Attempt duration by job kind"))
	require.NoError(t, os.WriteFile(file, []byte(text), 0o600))

	out, err := exec.Command("promtool", "test", "rules", file).CombinedOutput()

	require.NoError(t, err, "%s", out)
}
