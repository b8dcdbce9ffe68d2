package manual

import (
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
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
		{"docs/queue-workers.md", "Celery", 1},
		{"docs/cancel.md", "Python", 1},
		{"docs/cancel.md", "Node", 1},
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

// celeryCommand replaces the command celery, which not every package of Celery has.
var celeryCommand = strings.NewReplacer("celery -A", "python3 -m celery -A")

func TestTaskIsStoppedAsPrinted(t *testing.T) {
	t.Parallel()
	leasetest.Needs(t, harness.Python, "-c", "import kombu, celery")
	x := newTerminal(t)
	t.Cleanup(func() { _ = x.Channel.ExchangeDelete(x.Queue, false, false) })
	x.env = append(x.env, "PYTHONUNBUFFERED=1")
	commands := x.shown("docs/queue-workers.md", "Try it")
	run := x.start(x.addresses() + celeryCommand.Replace(commands[0]) + "wait")
	run.says("ships order-9")

	x.start(commands[1]).ends(0)

	run.says("exitcode 75")
	leasetest.Eventually(t, "the task runs again", func() bool { return strings.Count(run.out.String(), "ships order-9") == 2 })
	x.Direct(http.MethodGet, "/order-9", "", http.StatusNotFound)
}
