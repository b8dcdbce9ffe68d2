package manual

import (
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

// The workers that name their lease run in package clients, which has amqplib.
func TestExcerptsOfTheManualAreInTheirExamples(t *testing.T) {
	t.Parallel()
	files := sourceFiles(t)
	exampleOrCode := regexp.MustCompile(`(?m)(deploy/examples/orders/\w+\.(?:py|js))|(?:^    .*\n)+`)
	unindented := func(code string) string { return regexp.MustCompile(`(?m)^ +`).ReplaceAllString(code, "") }

	for _, c := range []struct {
		page, heading string
		excerpts      int
	}{
		{"README.md", "Stop a lost run", 1},
		{"docs/libraries.md", "Python", 1},
		{"docs/libraries.md", "Node", 1},
		{pageOfDeadLetters, "Other workers", 1},
	} {
		_, section, _ := strings.Cut(files[c.page], "## "+c.heading+"\n")
		section, _, _ = strings.Cut(section, "\n##")
		example, excerpts := "", 0
		for _, m := range exampleOrCode.FindAllStringSubmatch(section, -1) {
			if m[1] != "" {
				example = m[1]
				continue
			}
			excerpts++
			assert.Contains(t, unindented(files[example]), unindented(m[0]), "%s, from %s", c.page, example)
		}
		assert.Equal(t, c.excerpts, excerpts, "%s: %s", c.page, c.heading)
	}
}
