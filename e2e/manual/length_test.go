package manual

import (
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestWayToProductionIsShort(t *testing.T) {
	t.Parallel()
	files := sourceFiles(t)
	words := func(pages ...string) (sum int) {
		for _, page := range pages {
			sum += len(strings.Fields(files[page]))
		}
		return sum
	}
	steps, _, found := strings.Cut(files["docs/production.md"], "\n## 7. ")
	require.True(t, found)
	_, steps, _ = strings.Cut(steps, "\n## 1. ")

	assert.LessOrEqual(t, words("README.md", "docs/queue-workers.md", "docs/production.md"), 4500, "words on the way to production")
	assert.LessOrEqual(t, len(regexp.MustCompile(`(?m)^    `).FindAllString(steps, -1)), 39, "lines of shell up to the first fenced job")
}
