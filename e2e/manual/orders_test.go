package manual

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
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
		{"README.md", "Stop a stale attempt", 1},
		{"docs/libraries.md", "Python", 1},
		{"docs/libraries.md", "Node", 1},
		{pageOfDeadLetters, "Other workers", 1},
		{pageOfPileUps, "The recipe", 1},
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

func readExample(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(harness.ExampleFile(t, name))
	require.NoError(t, err)
	return string(text)
}

func TestPrintedApplicationIsTheExample(t *testing.T) {
	t.Parallel()

	assert.Equal(t, readExample(t, "orders/named_tasks.py"), printedApplication(t))
}

func TestPrintedPikaWorkersAreTheExamples(t *testing.T) {
	t.Parallel()

	for heading, example := range map[string]string{
		"A plain pika worker":    "orders/worker.py",
		"Add the client library": "orders/named_worker.py",
	} {
		assert.Contains(t, readExample(t, example), fencedBlock(t, pageOfYourWorker, heading, "py"), heading)
	}
}

func TestExamplesKnowTheCodesThatAskForARetry(t *testing.T) {
	t.Parallel()
	var temporary []string
	for _, info := range leaseclient.Codes() {
		if info.Retryable {
			temporary = append(temporary, string(info.Code))
		}
	}

	for _, name := range []string{"orders/rejection.py", "orders/rejection.js"} {
		list := regexp.MustCompile(`TEMPORARY = [^\])]+`).FindString(readExample(t, name))
		assert.ElementsMatch(t, temporary, regexp.MustCompile(`[a-z_]+`).FindAllString(list, -1), name)
	}
}

// Each folder has its own copy, so that a user can take the folder alone.
func TestFoldersOfExamplesEndTheirJobsAlike(t *testing.T) {
	t.Parallel()

	for _, name := range []string{"rejection.py", "rejection.js", "consumer.py", "consumer.js"} {
		assert.Equal(t, readExample(t, "orders/"+name), readExample(t, "queue/"+name), name)
	}
}
