package queuesim

import (
	"flag"
	"fmt"
	"go/version"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/starintel/fencerider/e2e/harness"
)

var recordTo = flag.String("sim.record", "", "write the totals of the fixed plans into this file, and compare nothing")

const (
	// A record has the known habits, a hung run and the first recordedSeeds seeds. Each plan is run recordedRuns times.
	recordedSeeds = 30
	recordedRuns  = 5
	// mostAttempts is how often a plan that fares worse than in the release is run. Its best result counts.
	mostAttempts = 6

	correctionsFile = "e2e/release/testdata/corrected.yaml"
)

var allTotals = []total{lostJobs, returns, overtakes, idleSeconds}

// samples has the values of each total in several runs of a plan, in ascending order.
type samples map[total][]int

// measure adds a run of a plan.
func (s samples) measure(t *testing.T, p plan, direct bool) {
	w := simulate(t, p, setup{direct: direct, toTheEnd: true})
	for _, k := range allTotals {
		s[k] = slices.Sorted(slices.Values(append(s[k], w.totals[k])))
	}
}

func (s samples) median(k total) int { return s[k][len(s[k])/2] }

// outcome is the record of one plan.
type outcome struct {
	Plan string
	// Direct does not depend on the product, so it shows whether the plan still means the same.
	Direct   samples `yaml:",flow"`
	Sidecars samples `yaml:",flow"`
}

// sum returns a total over the medians of some plans, and its noise.
func sum(all []samples, k total) (value, noise int) {
	squares := 0
	for _, s := range all {
		spread := slices.Max(s[k]) - slices.Min(s[k])
		value, squares = value+s.median(k), squares+spread*spread
	}
	// The further summands are for the outcomes that no recorded run has had.
	return value, int(math.Sqrt(float64(squares))) + value/50 + 2
}

func recordTotals(t *testing.T, file string) {
	plans := []plan{parsePlan(hungPlan)}
	for _, name := range slices.Sorted(maps.Keys(knownHabits)) {
		plans = append(plans, parsePlan(knownHabits[name].plan))
	}
	for seed := range uint64(recordedSeeds) {
		plans = append(plans, randomPlan(1+seed))
	}
	var outcomes []outcome
	for _, p := range plans {
		o := outcome{p.String(), samples{}, samples{}}
		for range recordedRuns {
			o.Direct.measure(t, p, true)
			o.Sidecars.measure(t, p, false)
		}
		outcomes = append(outcomes, o)
	}
	require.NoError(t, os.WriteFile(file, must(yaml.Marshal(outcomes)), 0o644))
}

// lastRelease returns the number, the commit and the record of the latest release.
func lastRelease(t *testing.T) (number, commit string, outcomes []outcome) {
	commits := must(harness.ReleaseCommits())
	number = slices.MaxFunc(slices.Collect(maps.Keys(commits)), func(a, b string) int { return version.Compare("go"+a[1:], "go"+b[1:]) })
	commit = commits[number]
	text, err := os.ReadFile(filepath.Join(harness.ReleasesDir, commit, "waiting.yaml"))
	require.NoError(t, err, "`make record RELEASE=%s` writes this file", commit)
	require.NoError(t, yaml.Unmarshal(text, &outcomes))
	require.NotEmpty(t, outcomes)
	return number, commit, outcomes
}

// corrected returns the value that the list of corrections permits for a total, or zero.
func corrected(t *testing.T, release string, k total) int {
	var corrections []struct {
		Total    total
		Releases []string
		UpTo     int `yaml:"up_to"`
	}
	require.NoError(t, yaml.Unmarshal(must(os.ReadFile(correctionsFile)), &corrections))
	for _, c := range corrections {
		if c.Total == k && slices.Contains(c.Releases, release) {
			return c.UpTo
		}
	}
	return 0
}

// changeOf describes how the simulation has changed for a recorded plan, or returns "".
func changeOf(t *testing.T, o outcome) string {
	for choice := range strings.FieldsSeq(o.Plan) {
		name, _, _ := strings.Cut(choice, "=")
		if !slices.ContainsFunc(knobs, func(k knob) bool { return k.name == name }) {
			return "no knob is called " + name
		}
	}
	direct := samples{}
	for range 10 * mostAttempts {
		direct.measure(t, parsePlan(o.Plan), true)
		differs := func(k total) bool {
			return slices.Max(direct[k]) < slices.Min(o.Direct[k]) || slices.Min(direct[k]) > slices.Max(o.Direct[k])
		}
		if !slices.ContainsFunc(allTotals, differs) {
			return ""
		}
	}
	for k := range direct {
		direct[k] = slices.Compact(direct[k])
	}
	return fmt.Sprintf("without sidecars it has %v instead of %v", direct, o.Direct)
}

// TestTotalsAreNoWorseThanInTheLastRelease runs the plans of the record, so a change of the draw does not matter.
func TestTotalsAreNoWorseThanInTheLastRelease(t *testing.T) {
	if *recordTo != "" {
		recordTotals(t, *recordTo)
		return
	}
	t.Chdir("../..")
	release, commit, outcomes := lastRelease(t)
	var was, is []samples
	for _, o := range outcomes {
		require.Empty(t, changeOf(t, o), "the simulation has changed for the plan %q; `deploy/test.sh record-waiting %s` records it again", o.Plan, commit)
		s := samples{}
		s.measure(t, parsePlan(o.Plan), false)
		was, is = append(was, o.Sidecars), append(is, s)
	}

	for _, k := range allTotals {
		recorded, noise := sum(was, k)
		limit := max(recorded+noise, corrected(t, release, k))
		best := func() (n int) {
			for _, s := range is {
				n += slices.Min(s[k])
			}
			return n
		}
		isWorse := func(i int) bool { return slices.Min(is[i][k]) > was[i].median(k) }
		for attempt := 2; attempt <= mostAttempts && best() > limit; attempt++ {
			for i, o := range outcomes {
				if isWorse(i) && len(is[i][k]) < attempt {
					is[i].measure(t, parsePlan(o.Plan), false)
				}
			}
		}

		t.Logf("%s: %d, and %d ± %d in %s", k, best(), recorded, noise, release)
		if assert.LessOrEqual(t, best(), limit, "the total %q is worse than in %s, and %s gives no reason", k, release, correctionsFile) {
			continue
		}
		for i, o := range outcomes {
			if isWorse(i) {
				t.Logf("%s %v instead of %v: -sim.plan '%s'", k, is[i][k], was[i][k], o.Plan)
			}
		}
	}
}
