package operations

import (
	"fmt"
	"html"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

func TestStatusPageNamesItsHostAndTheHolder(t *testing.T) {
	t.Parallel()
	const target = "FENCERIDER_LEASE_TARGET_ID=busy"
	w := harness.NewWorld(t)
	holder := w.Start("guarded", target)
	holder.WaitReady()
	standby, stranger := w.Start("guarded", target), w.Start("guarded", target, "FENCERIDER_PRINCIPAL_ID=stranger")
	host, err := os.Hostname()
	require.NoError(t, err, "read the host name")

	page := harness.WaitForPageText(t, standby, harness.ProcessLabel(holder))
	assert.Contains(t, page, "host <strong>"+host+"</strong>", "the page must name its own host")
	page = harness.WaitForPageText(t, stranger, "another owner")
	assert.NotContains(t, page, harness.ProcessLabel(holder), "the page must not name another owner's process")
}

func TestStatusPageShowsJobKindsAndADroppedResult(t *testing.T) {
	t.Parallel()
	const kind = `<td data-name="kind">`
	w := harness.NewWorld(t)
	w.WithJobs("when: {header.task: tasks.ship}")
	s := w.Start("plain")
	s.WaitReady()
	_, jobs := harness.StartConsumer(s, w.Queue+"-jobs", 2)
	run := func(task string) amqp091.Delivery {
		job := amqp091.Publishing{Headers: amqp091.Table{"task": task, "target": "x"}}
		require.NoError(t, w.Channel.Publish("", w.Queue+"-jobs", false, false, job))
		return harness.AwaitJob(w, jobs)
	}

	withoutRule := run("tasks.refund")
	assert.Contains(t, harness.WaitForPageText(t, s, kind+"tasks.refund"), ">ready</span></h1>")

	refusal, err := w.Do(harness.WithHost(w.Couch, s.Couch), http.MethodPut, "/y", `{"target":"y"}`)
	require.NoError(t, err)
	require.Equal(t, http.StatusForbidden, refusal.Code)
	require.NoError(t, withoutRule.Ack(false))
	page := harness.WaitForPageText(t, s, "dropped results: 1</a>")
	assert.Contains(t, page, `warn">ready, but jobs are failing</span></h1>`)
	assert.Equal(t, 2, strings.Count(page, kind+"tasks.refund"), "the dropped result and the job without a lease")
	neighbour := w.Start("plain")
	neighbour.WaitReady()
	assert.Contains(t, harness.WaitForPageText(t, neighbour, `>ready, dropped results: 1`), "dropped results: 1</a>")

	run("tasks.ship")
	harness.WaitForPageText(t, s, kind+"tasks.ship")
}

func TestStatusPageWrapsOnlyLongKeys(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	s := startWithDroppedResults(w, strings.Repeat("long", 50))
	harness.StartConsumer(s, w.Queue+"-jobs", 2)
	job := amqp091.Publishing{Headers: amqp091.Table{"task": "tasks.ship", "target": "mug"}, MessageId: "9b2e07d4-4f1c-88a0-c81d-5a369b2e07d4"}
	for range 3 {
		require.NoError(t, w.Channel.Publish("", w.Queue+"-jobs", false, false, job))
	}
	harness.WaitForPageText(t, s, "an earlier job for key mug is running")
	page := harness.PageFor(t, s, "localhost", "?paused").Body

	// Each frame counts its short keys of more than one line, and what would have to be scrolled sideways.
	const frame = `<iframe width="%d" srcdoc="%s" onload="const all = s => [...this.contentDocument.querySelectorAll(s)];
		const wrapped = all('strong').filter(e => e.textContent == 'mug' && e.offsetHeight > 30);
		const wide = all('html, section').filter(e => e.scrollWidth > e.clientWidth);
		document.body.append(this.width + ' px: ' + wrapped.length + ' wrapped, ' + wide.length + ' wide;')"></iframe>`
	var frames string
	var want []string
	for _, width := range []int{390, 800, 1100} {
		frames += fmt.Sprintf(frame, width, html.EscapeString(page))
		want = append(want, fmt.Sprintf("%d px: 0 wrapped, 0 wide", width))
	}
	file := filepath.Join(t.TempDir(), "frames.html")
	harness.MustWrite(t, file, frames)

	assert.ElementsMatch(t, want, regexp.MustCompile(`\d+ px: [^;]*`).FindAllString(inBrowser(t, "file://"+file), -1))
}
