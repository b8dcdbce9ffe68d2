package manual

import (
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestProductionSetupTakesAtMostSixCommands(t *testing.T) {
	t.Parallel()
	files := sourceFiles(t)

	for page, end := range map[string]string{"docs/production.md": "Stop a lost run", starIntelPage: "Check that each is fenced"} {
		steps := regexp.MustCompile(`(?s)\n## Set it up\n.*\n## ` + end).FindString(files[page])
		require.NotEmpty(t, steps, page)
		steps = regexp.MustCompile(`(?s)\n### Rehearse .*?\n## `).ReplaceAllString(steps, "\n## ") // it replaces a step
		commands := len(regexp.MustCompile(`(?m)^    \S`).FindAllString(steps, -1)) - strings.Count(steps, " call named_tasks.ship")
		assert.LessOrEqual(t, commands, 6, "commands up to enforcement in %s, without the example's jobs", page)
	}
}
