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

func (s scene) pairs() (all []pair) {
	values := []string{s.ending, s.work, s.finally, s.handler}
	for second := range values {
		for first := range second {
			all = append(all, pair{parts: [2]int{first, second}, values: [2]string{values[first], values[second]}})
		}
	}
	return all
}

func everyScene() (all []scene) {
	for _, way := range sceneEndings() {
		for _, work := range kindsOfWork {
			for _, finally := range cleanUps {
				for _, handler := range cleanUps {
					all = append(all, scene{ending: way.name, work: work, finally: finally, handler: handler})
				}
			}
		}
	}
	return all
}

// pairwiseScenes returns few scenes that have every pair of values. Another seed gives other scenes.
func pairwiseScenes(t *testing.T) (chosen []scene) {
	t.Helper()
	candidates := everyScene()
	random := rand.New(rand.NewPCG(leasetest.Seed(t), 0))
	random.Shuffle(len(candidates), func(i, j int) { candidates[i], candidates[j] = candidates[j], candidates[i] })

	covered := map[pair]bool{}
	newPairs := func(s scene) int {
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

func TestScenesHaveEveryPairOfValues(t *testing.T) {
	t.Parallel()
	chosen := pairwiseScenes(t)

	missing := map[pair]bool{}
	for _, s := range everyScene() {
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
	assert.Less(t, len(chosen), len(everyScene())/20)
}
