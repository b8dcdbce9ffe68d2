package cli

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestHelpOfEveryCommandHasAnExample(t *testing.T) {
	for _, cmd := range subcommands(newRoot(nil)) {
		if onlyGroups(cmd) {
			continue
		}
		found := false
		for line := range strings.Lines(strings.ReplaceAll(cmd.Example, "\\\n", "")) {
			if _, args, ok := strings.Cut(line, cmd.CommandPath()); ok {
				found = true
				own, _, _ := strings.Cut(args, " -- ")
				assert.Empty(t, unknownFlag(cmd, strings.Fields(own)), line)
			}
		}
		assert.True(t, found, "`%s` needs an example", cmd.CommandPath())
	}
}

func TestHelpHasAGroupForEveryCommand(t *testing.T) {
	for _, cmd := range newRoot(nil).Commands() {
		if cmd.GroupID == "" && !cmd.Hidden && cmd.Name() != "version" {
			t.Errorf("%s is missing in helpGroups", cmd.Name())
		}
	}
}
