package why

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/roster"
)

func reportOf(host string, items ...roster.Item) roster.Sidecar {
	return roster.Sidecar{About: roster.About{Host: host, PID: 1}, Activity: roster.Activity{Items: items}, Running: true}
}

func itemOf(kind roster.Kind, key string, jobs int, ageMS int64) roster.Item {
	return roster.Item{Kind: kind, Identity: leaseclient.Identity{TargetID: key}, Jobs: jobs, AgeMS: ageMS}
}

func TestFleetPutsTheLocksFirstForWhichJobsWait(t *testing.T) {
	var old []roster.Item
	for n := range int64(maxHolders) {
		old = append(old, itemOf(roster.Held, fmt.Sprint("old-", n), 0, 900-n))
	}

	f := fleetOf(roster.List{Sidecars: []roster.Sidecar{
		reportOf("a", itemOf(roster.AtWorker, "hung", 1, 40), itemOf(roster.Waiting, "hung", 2, 35)),
		reportOf("b", itemOf(roster.Waiting, "hung", 3, 30), itemOf(roster.Held, "fixed", 0, 800)),
		reportOf("c", itemOf(roster.Waiting, "fixed", 0, 700), itemOf(roster.Stale, "gone", 1, 999)),
		reportOf("d", old...),
	}})

	require.Len(t, f.Locks, maxHolders)
	assert.Equal(t, 2, f.MoreLocks)
	var shown []string
	for _, l := range f.Locks[:3] {
		shown = append(shown, fmt.Sprint(l.Identity.TargetID, " ", l.Holder, " ", l.HeldMS, l.Waiters, l.WaitedMS, l.WaitingAt()))
	}
	assert.Equal(t, []string{
		"hung a (pid 1) 40 5 35 [a (pid 1) b (pid 1)]", "fixed b (pid 1) 800 1 700 [c (pid 1)]", "old-0 d (pid 1) 900 0 0 []",
	}, shown)
	assert.Equal(t, 1, f.Members[0].InHand)
	assert.EqualValues(t, 30, f.Members[0].AwaitedMS, "only the jobs of other sidecars count")
	assert.Zero(t, f.Members[1].AwaitedMS, "a standby waits by design")
}

func TestFleetPrefersReportWithLaterLease(t *testing.T) {
	outdated, later := itemOf(roster.AtWorker, "x", 1, 50), itemOf(roster.AtWorker, "x", 1, 5)
	outdated.Token, later.Token = 1, 2

	f := fleetOf(roster.List{Sidecars: []roster.Sidecar{reportOf("a", outdated), reportOf("b", later), reportOf("c", outdated)}})

	assert.Equal(t, "b (pid 1)", f.Locks[0].Holder)
}

func TestFleetMarksWhatDiffersFromTheMostCommon(t *testing.T) {
	for versions, want := range map[string]string{"1": "-", "111": "---", "112": "--x", "12": "xx", "11223": "xxxxx", "21113": "x---x"} {
		var list roster.List
		for _, v := range versions {
			list.Sidecars = append(list.Sidecars, roster.Sidecar{About: roster.About{Version: string(v)}})
		}

		marks := ""
		for _, m := range fleetOf(list).Members {
			marks += map[bool]string{true: "x", false: "-"}[m.OddVersion]
			assert.False(t, m.OddPolicy)
		}

		assert.Equal(t, want, marks, versions)
	}
}
