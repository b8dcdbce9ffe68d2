package cli

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestHelpOfTheMainCommandsHasAnExample(t *testing.T) {
	for _, name := range []string{"dev", "exec", "run", "follow", "init", "doctor", "inject", "why"} {
		cmd, _, err := newRoot(nil).Find([]string{name})
		require.NoError(t, err)

		assert.Contains(t, cmd.Example, "fencerider "+name)
		for line := range strings.Lines(cmd.Example) {
			own, _, _ := strings.Cut(line, " -- ")
			assert.Empty(t, unknownFlag(cmd, strings.Fields(own)), line)
		}
	}
}

func TestHelpHasAGroupForEveryCommand(t *testing.T) {
	for _, cmd := range newRoot(nil).Commands() {
		if cmd.GroupID == "" && !cmd.Hidden && cmd.Name() != "version" {
			t.Errorf("%s is missing in helpGroups", cmd.Name())
		}
	}
}
