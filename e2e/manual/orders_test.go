package manual

import (
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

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
		{"README.md", "Cancel a job that has lost its lease", 1},
		{"docs/queue-workers.md", "Name the lease", 1},
		{"docs/cancel.md", "Celery", 1},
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

func TestJobIsCancelledAsPrinted(t *testing.T) {
	t.Parallel()
	leasetest.Needs(t, harness.Python, "-c", "import pika")
	x := newTerminal(t)
	commands := x.shown("docs/cancel.md", "Try it")
	run := x.start(x.addresses() + commands[0] + "wait")
	run.says("starts order-7")

	x.start(commands[1]).ends(0)

	run.says("has lost order-7, which will run again")
	leasetest.Eventually(t, "the job runs again", func() bool { return strings.Count(run.out.String(), "starts order-7") == 2 })
	x.Direct(http.MethodGet, "/order-7", "", http.StatusNotFound)
}

func TestTutorialRunsAsPrinted(t *testing.T) {
	t.Parallel()
	leasetest.Needs(t, harness.Python, "-c", "import kombu, celery")
	x := newTerminalOf(t, worldWithoutDatabase(t), harness.Built(t, "guarded"), ".")
	headings := regexp.MustCompile(`(?m)^## (\d\. .*)`).FindAllStringSubmatch(x.read("docs/tutorial.md"), -1)
	require.Len(t, headings, 6)
	// Not every package of Celery has its command, and the workers of other tests must not hear this one's control messages.
	names := strings.NewReplacer("-- celery", "-- python3 -m celery", "conf.update(", "conf.update(control_exchange='"+x.Queue+"', ")
	t.Cleanup(func() { _ = x.Channel.ExchangeDelete(x.Queue, false, false) })
	commands := x.addresses()
	for i, heading := range headings {
		if step := i + 1; step == 3 || step >= 5 {
			commands += "until rm next 2>/dev/null; do sleep 0.1; done\n"
		}
		commands += names.Replace(x.typed("docs/tutorial.md", heading[1]))
	}

	run := x.start(commands + "wait")
	run.says("order-1 {'ok': True", "order-2 {'ok': True", "order-3 {'ok': True")

	x.write("next", "")
	run.says("Serialized", "released (target order-4, token 2)")
	x.stamped("order-4", `"parcels":2`)

	x.write("next", "")
	run.says("REFUSED", "lease_lost", "released (target order-4, token 4)")

	x.write("next", "")
	run.ends(0, `"parcels":3`)
}
