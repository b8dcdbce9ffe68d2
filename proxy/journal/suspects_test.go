package journal

import (
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestStoredSuspectsAreReadAsTheirLabels(t *testing.T) {
	random := rand.New(rand.NewPCG(leasetest.Seed(t), 0))
	oneOf := func(texts ...string) string { return texts[random.IntN(len(texts))] }
	for range 500 {
		result := jobs.DroppedResult{MoreJobs: random.IntN(2)}
		var want []jobs.Label
		for range 2 + random.IntN(4) {
			label := jobs.Label{
				Queue:     oneOf("jobs", "mail out"),
				Kind:      oneOf("", "tasks.ship", `App\Send(Mail)`, "this or that"),
				MessageID: oneOf("", "4f1c", "order 7, part 2"),
			}
			result.Jobs = append(result.Jobs, label)
			if label.Kind != "" || label.MessageID != "" {
				want = append(want, label)
			}
		}

		assert.Equal(t, want, parseSuspects(result.Authors()), result.Authors())
	}
}

func FuzzParseSuspects(f *testing.F) {
	f.Add("one of 3 jobs: q (ship, id 7) or q or q (id 4f...")
	f.Fuzz(func(t *testing.T, stored string) {
		for _, label := range parseSuspects(stored) {
			assert.True(t, strings.Contains(stored, label.Kind) && strings.Contains(stored, label.MessageID), label)
		}
	})
}
