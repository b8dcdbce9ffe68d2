package manual

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestManualIsShort(t *testing.T) {
	t.Parallel()
	files := sourceFiles(t)
	words := func(pages ...string) (sum int) {
		for _, page := range pages {
			sum += len(strings.Fields(files[page]))
		}
		return sum
	}
	pages, err := filepath.Glob("docs/*.md")
	require.NoError(t, err)
	steps, _, found := strings.Cut(files["docs/production.md"], "\n## 7. ")
	require.True(t, found)
	_, steps, _ = strings.Cut(steps, "\n## 1. ")

	assert.LessOrEqual(t, words("README.md", "docs/queue-workers.md", "docs/production.md"), 4500, "words on the way to production")
	assert.LessOrEqual(t, words(append(pages, "README.md")...), 34000, "words of the manual")
	assert.LessOrEqual(t, len(regexp.MustCompile(`(?m)^    `).FindAllString(steps, -1)), 35, "lines of shell up to the first fenced job")
}
