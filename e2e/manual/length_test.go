package manual

import (
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestPathToProductionIsShort(t *testing.T) {
	t.Parallel()
	files := sourceFiles(t)
	words := func(pages ...string) (sum int) {
		for _, page := range pages {
			sum += len(strings.Fields(files[page]))
		}
		return sum
	}

	assert.LessOrEqual(t, words("README.md", "docs/your-worker.md", "docs/production.md"), 5000, "words on the way to production")
	assert.LessOrEqual(t, words(starIntelPage), 1450, "words of StarIntel's page")
	for page, end := range map[string]string{"docs/production.md": "Stop a lost run", starIntelPage: "Check that each is fenced"} {
		steps := regexp.MustCompile(`(?s)\n## Set it up\n.*\n## ` + end).FindString(files[page])
		require.NotEmpty(t, steps, page)
		steps = regexp.MustCompile(`(?s)\n### Rehearse .*?\n## `).ReplaceAllString(steps, "\n## ") // it replaces a step
		commands := len(regexp.MustCompile(`(?m)^    \S`).FindAllString(steps, -1)) - strings.Count(steps, " call named_tasks.ship")
		assert.LessOrEqual(t, commands, 6, "commands up to enforcement in %s, without the example's jobs", page)
	}
}
