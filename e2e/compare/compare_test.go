package compare

import (
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

var (
	firstSeed = flag.Uint64("compare.seed", 1, "the first seed")
	seeds     = flag.Uint64("compare.seeds", uint64(len(faults)), "how many seeds run; by default one for each fault")
	build     = flag.String("compare.build", "plain", "the build of the sidecars, or a release")
	logLevel  = flag.String("compare.log", "info", "the log level of the sidecars")
)

func TestMain(m *testing.M) { os.Exit(harness.Main(m)) }

func TestJobsBehaveNoWorseBehindSidecar(t *testing.T) {
	leasetest.Service(t, "FENCERIDER_TEST_VALKEY_SERVER")
	harness.Binary(t, *build) // no job waits behind a compiler
	for seed := *firstSeed; seed < *firstSeed+*seeds; seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) { compareSeed(t, seed, generate(seed)) })
		if seed%orderEvery == 0 {
			t.Run(fmt.Sprint("seed ", seed, " in order"), func(t *testing.T) { compareSeed(t, seed, generateOrdered(seed)) })
		}
	}
}

func TestEachMessageOfAPipelineArrivesBehindASidecar(t *testing.T) {
	leasetest.Service(t, "FENCERIDER_TEST_VALKEY_SERVER")
	harness.Binary(t, *build)
	for seed := *firstSeed; seed < *firstSeed+*seeds; seed++ {
		if seed%pipelineEvery == 0 {
			t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) { comparePipeline(t, seed) })
		}
	}
}

// In the scenario of this seed, workers publish without confirms and acknowledge at once, while RabbitMQ sends only
// heartbeats for 18 s.
func TestAlreadySentMessageClosesNoJobConnection(t *testing.T) {
	leasetest.Service(t, "FENCERIDER_TEST_VALKEY_SERVER")
	harness.Binary(t, *build)
	compareSeed(t, 186, generate(186))
}

// compareSeed plays the scenario of a seed directly and through sidecars.
func compareSeed(t *testing.T, seed uint64, sc *scenario) {
	t.Parallel()
	var direct outcome
	var beside sync.WaitGroup
	defer beside.Wait()
	beside.Go(func() { t.Run("directly", func(t *testing.T) { direct = newSide(t, sc, "").run() }) })
	fenced := newSide(t, sc, *build).run()
	beside.Wait()
	require.NotEmpty(t, direct.tallies, "the direct side has not run")
	require.NoError(t, direct.stuck, "directly\n%v\n%s", sc, direct.journal)
	if problems := sc.problems(direct, fenced); len(problems) > 0 {
		// The harness adds the logs of the sidecars.
		t.Errorf("make compare SEED=%d SEEDS=1\n%s\n\n%v\n\n%s\n\nthrough the sidecars:\n%s\n\ndirectly:\n%s",
			seed, strings.Join(problems, "\n"), sc, sc.table(direct, fenced), fenced.journal, direct.journal)
	}
}

// problems names everything in which the jobs fare worse through the sidecars.
func (s *scenario) problems(direct, fenced outcome) (problems []string) {
	if fenced.stuck != nil {
		problems = append(problems, fenced.stuck.Error())
	}
	for _, j := range s.jobs {
		if got, played := fenced.tallies[j]; played {
			problems = append(problems, s.differences(j, direct.tallies[j], got)...)
		}
	}
	return slices.Concat(problems, s.orderViolations(fenced), s.overtaken(fenced))
}

// table shows the outcome of each job on both sides.
func (s *scenario) table(direct, fenced outcome) string {
	var lines []string
	for _, j := range s.jobs {
		lines = append(lines, fmt.Sprintf("%-12v directly: %-62v through the sidecars: %v", j, direct.tallies[j], fenced.tallies[j]))
	}
	return strings.Join(lines, "\n")
}
