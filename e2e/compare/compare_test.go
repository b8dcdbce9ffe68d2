package compare

import (
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/starintel/fencerider/e2e/harness"
)

var (
	firstSeed = flag.Uint64("compare.seed", 1, "the first seed")
	seeds     = flag.Uint64("compare.seeds", 9, "how many seeds run")
	build     = flag.String("compare.build", "plain", "the build of the sidecars, or a release")
)

// maxRuns bounds the runs of one job behind a sidecar: those of its own failures, and a few for each fault.
const maxRuns = deliveryLimit + 1 + 4

func TestMain(m *testing.M) { os.Exit(harness.Main(m)) }

func TestJobsFareNoWorseBehindASidecar(t *testing.T) {
	for seed := *firstSeed; seed < *firstSeed+*seeds; seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			t.Parallel()
			sc := generate(seed)
			direct := newSide(t, sc, "")
			direct.play(direct.allAnswered)
			want := direct.results()
			if !direct.allAnswered() || len(want) == 0 {
				t.Fatalf("the jobs do not end directly: %v\n%s", sc, strings.Join(direct.story, "\n"))
			}

			fenced := newSide(t, sc, *build)
			fenced.play(func() bool { return fenced.allAnswered() && len(missing(want, fenced.results())) == 0 })
			problems := slices.Concat(missing(want, fenced.results()), disorder(fenced.runs, fenced.returned, sc), overwork(fenced.runs))
			if len(problems) > 0 {
				t.Errorf("%s\n%v\n%s", strings.Join(problems, "\n"), sc, strings.Join(fenced.story, "\n"))
			}
		})
	}
}

// missing names the jobs that have a result directly and none through the sidecar.
func missing(direct, fenced map[int]bool) (problems []string) {
	for number := range direct {
		if !fenced[number] {
			problems = append(problems, fmt.Sprintf("job %d has no result", number))
		}
	}
	return problems
}

// disorder names the runs that start behind a job of their target that was delivered later.
func disorder(runs []start, returned map[string]bool, sc *scenario) (problems []string) {
	for i, late := range runs {
		for _, early := range runs[:i] {
			a, b := late.job, early.job
			sameRank := sc.queue != priority || a.priority == b.priority
			deliveredFirst := a.wave < b.wave || a.number < b.number && late.replica == early.replica && sameRank
			if a.target == b.target && !returned[a.target] && deliveredFirst {
				problems = append(problems, fmt.Sprintf("job %d of %s starts after job %d", a.number, a.target, b.number))
			}
		}
	}
	return problems
}

// overwork names the jobs that run over and over.
func overwork(runs []start) (problems []string) {
	counts := map[int]int{}
	for _, r := range runs {
		if counts[r.job.number]++; counts[r.job.number] == maxRuns+1 {
			problems = append(problems, fmt.Sprintf("job %d runs more than %d times", r.job.number, maxRuns))
		}
	}
	return problems
}

func TestCheckersFindWhatIsPlanted(t *testing.T) {
	first, second := job{number: 0, target: "a"}, job{number: 1, target: "a"}
	later := job{number: jobsPerWave, wave: 1, target: "a"}
	for name, c := range map[string]struct {
		problems []string
		want     int
	}{
		"a missing result":              {missing(map[int]bool{1: true, 2: true}, map[int]bool{1: true, 3: true}), 1},
		"a rerun in its place":          {disorder([]start{{first, 0}, {first, 0}, {second, 0}}, nil, &scenario{}), 0},
		"a rerun behind the next job":   {disorder([]start{{first, 0}, {second, 0}, {first, 0}}, nil, &scenario{}), 1},
		"neighbours at two replicas":    {disorder([]start{{second, 1}, {first, 0}}, nil, &scenario{}), 0},
		"a later wave at a replica":     {disorder([]start{{later, 1}, {first, 0}}, nil, &scenario{}), 1},
		"a job that went back":          {disorder([]start{{later, 1}, {first, 0}}, map[string]bool{"a": true}, &scenario{}), 0},
		"a job that runs over and over": {overwork(slices.Repeat([]start{{first, 0}}, 2*maxRuns)), 1},
	} {
		if len(c.problems) != c.want {
			t.Errorf("%s: want %d problems, found %q", name, c.want, c.problems)
		}
	}
}
