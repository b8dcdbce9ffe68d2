package manual

import (
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

func TestProductionSetupTakesAtMostSixCommands(t *testing.T) {
	t.Parallel()
	files := sourceFiles(t)

	for page, end := range map[string]string{productionPage: "Stop a stale attempt", starIntelPage: "Check that fencing works"} {
		steps := regexp.MustCompile(`(?s)\n## Set it up\n.*\n## ` + end).FindString(files[page])
		require.NotEmpty(t, steps, page)
		// The subsections are alternatives to the steps.
		steps = regexp.MustCompile(`(?s)\n### .*?\n## `).ReplaceAllString(steps, "\n## ")
		commands := len(regexp.MustCompile(`(?m)^    \S`).FindAllString(steps, -1)) - strings.Count(steps, " call named_tasks.ship")
		assert.LessOrEqual(t, commands, 6, "commands up to enforcement in %s, without the example's jobs", page)
	}

	plain := (&terminal{World: &harness.World{T: t}}).commandsUnder(productionPage,
		"For a plain worker", "Observe a plain worker", "Enforce with a plain worker")
	commands := len(regexp.MustCompile(`(?m)^\S`).FindAllString(plain, -1)) - strings.Count(plain, "amqp-publish ")
	assert.LessOrEqual(t, commands, 6, "commands up to enforcement for a plain worker, without the example's jobs")
}
