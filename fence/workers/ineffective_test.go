package workers

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

func TestParseRefusesIneffectivePatternsOnlyIfNoWorkerCouldWrite(t *testing.T) {
	const file = "version: 1\nworkers:\n- {name: a, uid: 1, leases: [{target_id: 'https://*'}]}\n"
	if _, err := Parse([]byte(file)); err == nil || !strings.Contains(err.Error(), "leases[0].target_id: can never match") {
		t.Errorf("alone: %v", err)
	}
	ws, err := Parse([]byte(file + "- {name: b, uid: 2, leases: [{target_id: x}]}"))
	require.NoError(t, err)
	if x := (leaseclient.Identity{TargetID: "x"}); len(ws.IneffectivePatterns()) != 1 || ws.list[0].Allows(x) || !ws.list[1].Allows(x) {
		t.Errorf("beside another worker: %q", ws.IneffectivePatterns())
	}
}
