package clients

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// pair has the values of two parts of a scene, by the parts' positions.
type pair struct {
	parts  [2]int
	values [2]string
}

func (s taskScenario) pairs() (all []pair) {
	values := []string{s.ending, s.work, s.finally, s.handler}
	for second := range values {
		for first := range second {
			all = append(all, pair{parts: [2]int{first, second}, values: [2]string{values[first], values[second]}})
		}
	}
	return all
}

func allTaskScenarios() (all []taskScenario) {
	for _, mode := range scenarioTerminations() {
		for _, work := range kindsOfWork {
			for _, finally := range cleanUps {
				for _, handler := range cleanUps {
					all = append(all, taskScenario{ending: mode.name, work: work, finally: finally, handler: handler})
				}
			}
		}
	}
	return all
}

// pairwiseTaskScenarios returns few scenes that have every pair of values. Another seed gives other scenes.
func pairwiseTaskScenarios(t *testing.T) (chosen []taskScenario) {
	t.Helper()
	candidates := allTaskScenarios()
	random := rand.New(rand.NewPCG(leasetest.Seed(t), 0))
	random.Shuffle(len(candidates), func(i, j int) { candidates[i], candidates[j] = candidates[j], candidates[i] })

	covered := map[pair]bool{}
	newPairs := func(s taskScenario) int {
		return len(slices.DeleteFunc(s.pairs(), func(p pair) bool { return covered[p] }))
	}
	for wanted := len(candidates[0].pairs()); wanted > 0; wanted-- {
		for _, s := range candidates {
			if newPairs(s) < wanted {
				continue
			}
			chosen = append(chosen, s)
			for _, p := range s.pairs() {
				covered[p] = true
			}
		}
	}
	return chosen
}

func TestTaskScenariosCoverEveryPairOfValues(t *testing.T) {
	t.Parallel()
	chosen := pairwiseTaskScenarios(t)

	missing := map[pair]bool{}
	for _, s := range allTaskScenarios() {
		for _, p := range s.pairs() {
			missing[p] = true
		}
	}
	for _, s := range chosen {
		for _, p := range s.pairs() {
			delete(missing, p)
		}
	}

	assert.Empty(t, missing)
	assert.Less(t, len(chosen), len(allTaskScenarios())/20)
}
