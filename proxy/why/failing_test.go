package why

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/proxy/roster"
)

func TestAdviceForAFailingJobHasOnlyRemediesThatCanHelp(t *testing.T) {
	bad, other := roster.Job{MessageID: "bad"}, roster.Job{MessageID: "other"}
	countable := &roster.FailingJob{Queue: "jobs", Job: bad, Requeues: 7, Countable: true}
	const addField, hasField, release = "add max_requeues", "after 21 attempts", "force-release"
	for name, c := range map[string]struct {
		lock Lock
		want string
	}{
		"the job runs":          {Lock{Failing: countable, Holder: &Holder{Queue: "jobs", Job: bad}}, addField},
		"its run is unreported": {Lock{Failing: countable, Holder: &Holder{}}, addField},
		"between two runs":      {Lock{Failing: countable, Waiting: []SidecarItem{{}}}, addField},
		"another job hangs":     {Lock{Failing: countable, Holder: &Holder{Queue: "jobs", Job: other}}, addField + release},
		"a caller hangs":        {Lock{Failing: countable, Holder: &Holder{Lease: Lease{HeldMS: 60_000}}}, addField + release},
		"its rule has a limit":  {Lock{Failing: &roster.FailingJob{Countable: true, MaxRequeues: 20}}, hasField},
		"it fails in a batch":   {Lock{Failing: &roster.FailingJob{MaxRequeues: 20}}, ""},
	} {
		text := fmt.Sprint(new(Explainer).advise(c.lock))

		assert.Contains(t, text, "reject it", name)
		for _, remedy := range []string{addField, hasField, release, "fencerider status"} {
			assert.Equal(t, strings.Contains(c.want, remedy), strings.Contains(text, remedy), "%s: %s in %s", name, remedy, text)
		}
	}
}
