package why

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/proxy/display"
)

func TestAdviceNamesTheCommandThatHelps(t *testing.T) {
	own, other := Lease{LeaseID: "lease_1", Token: 7}, Lease{Who: Who{Other: true}}
	for name, c := range map[string]struct {
		lock Lock
		want string
	}{
		"slow holder":      {Lock{Holder: &Holder{Lease: own}}, ";fencerider lease force-release lease_1 --token 7 --reason stuck;"},
		"dead holder":      {Lock{Holder: &Holder{Lease: own, Unrenewed: true}}, ";"},
		"another owner":    {Lock{Holder: &Holder{Lease: other}, Lost: []SidecarItem{{Who: other.Who}}}, ";"},
		"stale attempts":   {Lock{Lost: []SidecarItem{{}, {}}, Waiting: []SidecarItem{{}}}, "fencerider begin;"},
		"with a library":   {Lock{Lost: []SidecarItem{{Reason: jobs.ReasonStaleFenced}}}, ""},
		"stopping":         {Lock{Lost: []SidecarItem{{Reason: jobs.ReasonStaleStopping}}, Waiting: []SidecarItem{{}}}, ";"},
		"restart planned":  {Lock{Lost: []SidecarItem{{Reason: jobs.ReasonStaleUntilRestart}}, Waiting: []SidecarItem{{}}}, ";"},
		"leftover thread":  {Lock{Lost: []SidecarItem{{Reason: jobs.ReasonStaleLeftover}}, Waiting: []SidecarItem{{}}}, ";"},
		"free and awaited": {Lock{Waiting: []SidecarItem{{}}}, "fencerider status;"},
		"write on its way": {Lock{Unfinished: Writes{1, []Write{{}}}}, ""},
		"overdue write":    {Lock{Unfinished: Writes{1, []Write{{Overdue: true}}}}, "fencerider doctor;"},
		"quarantine":       {Lock{Quarantined: Writes{2, []Write{{CommitID: "a"}, {CommitID: "b"}}}}, "fencerider quarantine retry a b;"},
		"long quarantine":  {Lock{Quarantined: Writes{20, []Write{{CommitID: "a"}}}}, "fencerider quarantine list;"},
		"damage":           {Lock{Problem: problemCorrupt}, "fencerider recover --dry-run;"},
	} {
		var got strings.Builder
		for _, a := range new(Explainer).advise(c.lock) {
			got.WriteString(a.Command + ";")
		}
		if got.String() != c.want {
			t.Errorf("%s: %q, want %q", name, got.String(), c.want)
		}
	}
}

func TestAdviceUnderDevNeedsNoKeyAndNoSupervisor(t *testing.T) {
	var commands []string
	for _, a := range (&Explainer{UnderDev: true}).advise(Lock{Holder: &Holder{}, Lost: []SidecarItem{{}}}) {
		commands = append(commands, a.Command)
	}
	assert.Equal(t, []string{"", "fencerider dev revoke"}, commands)
}

func TestAdviceUnderDevSaysWhenKilledWorkersKeyIsFree(t *testing.T) {
	const expiresMS = 12_000

	advice := (&Explainer{UnderDev: true}).advise(Lock{Holder: &Holder{ExpiresMS: expiresMS}})

	assert.Contains(t, advice[0].Text, "process was killed, the key will be free in "+display.Duration(expiresMS))
}

func TestAnswerPrintsNoControlCharacterOfAWorker(t *testing.T) {
	var out strings.Builder
	err := Answer{Locks: []Lock{{Waiting: []SidecarItem{{Queue: "a\x1b[2J\nb", Jobs: 2}}}}}.Print(&out, "target")
	if assert.NoError(t, err) {
		assert.Contains(t, out.String(), "2 jobs from a [2J b")
	}
}
