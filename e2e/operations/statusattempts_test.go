package operations

import (
	"fmt"
	"html"
	"net/http"
	"net/url"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

// renderedLayout returns what a browser makes of a page at three widths: the visible bars by their classes, and what must be scrolled sideways.
func renderedLayout(t *testing.T, page string) []string {
	t.Helper()
	const frame = `<iframe width="%d" srcdoc="%s" onload="const all = s => [...this.contentDocument.querySelectorAll(s)];
		all('details').forEach(e => e.open = true);
		const visible = e => { const r = e.getBoundingClientRect(), s = e.closest('svg').getBoundingClientRect();
			return r.width >= 1 && r.height >= 2 && r.left >= s.left - 1 && r.right <= s.right + 1 && r.top >= s.top && r.bottom <= s.bottom };
		const bars = new Set(all('svg rect').map(e => visible(e) ? e.parentNode.getAttribute('class') : 'hidden'));
		const wide = all('html, section').filter(e => e.scrollWidth > e.clientWidth);
		document.body.append('drawn: ' + [...bars].sort().join(' ') + ', ' + wide.length + ' wide, ' + all('b').length + ' injected;')"></iframe>`
	var frames string
	for _, width := range []int{390, 800, 1100} {
		frames += fmt.Sprintf(frame, width, html.EscapeString(page))
	}
	file := filepath.Join(t.TempDir(), "frames.html")
	harness.MustWrite(t, file, frames)
	return regexp.MustCompile(`drawn: [a-z_ ]*, \d[^;]*`).FindAllString(inBrowser(t, "file://"+file), -1)
}

func TestStatusPageChartsFailedAttempts(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	first := harness.StartJobConsumer(w, "plain", "FENCERIDER_JOB_TIMEOUT=1s")
	assert.Contains(t, harness.WaitForPageText(t, first.Sidecar, "No failed attempts have been recorded"), "Failed attempts in the last 24 hours")
	hung := first.Receive("order-7", "shop.ship", "3e4d5f49-41b2-4bdc-96ea-26b0e251f08c")
	require.NoError(t, first.Channel.Cancel(hung.ConsumerTag, false)) // the next run must not begin here
	harness.WaitForCommandOutput(first.Sidecar, "failures", "time_exceeded")
	require.NoError(t, hung.Ack(false))
	first.Stop()
	k := harness.StartJobConsumer(w, "plain")
	require.NoError(t, harness.AwaitJob(w, k.Jobs).Ack(false))
	k.DropResult("order-7", "shop.bill", "52123d27-2a07-4d06-bb58-fdf00b802af8", "user-1")
	k.Reject("order-8", "shop.ship", "2586d3ab-d8c1-4aaa-ba39-aa8822b6684b")
	page := harness.WaitForPageText(t, k.Sidecar, "rejected by hour: 1 in total")
	assert.Regexp(t, `^\d\d:00 1 [01] [01]$`, harness.RowWith(page, `:00</td><td class="number">1</td>`), "an hour of the table")

	const markup = "<b>bold</b>\x1b[2J"
	k.Reject("order-7", markup, markup+strings.Repeat("long", 50))
	harness.WaitForPageText(t, k.Sidecar, "rejected by hour: 2 in total")
	harness.WaitForPageText(t, k.Sidecar, "shop.ship by hour: 1 attempts in total")

	thrice := func(text string) []string { return []string{text, text, text} }
	page = harness.PageFor(t, k.Sidecar, "localhost", "?paused").Body
	assert.Equal(t, thrice("drawn: rejected repeated result_lost timed, 0 wide, 0 injected"), renderedLayout(t, page))
	assert.Contains(t, page, "<h2>Job processing time since the sidecar started</h2>")
	assert.Contains(t, page, `">ready`, "no row changes the headline")
	ofKey := harness.PageFor(t, k.Sidecar, "localhost", "?key="+url.QueryEscape("order-7")).Body
	assert.Equal(t, thrice("drawn: healthy rejected repeated result_lost, 0 wide, 0 injected"), renderedLayout(t, ofKey))
	assert.Contains(t, ofKey, `aria-label="leases held by `+harness.ProcessLabel(first.Sidecar))
	assert.Contains(t, harness.RowWith(ofKey, `class="number">1</td><td data-name="held for"`), "repeated (time_exceeded)")
	assert.NotContains(t, harness.WaitForCommandOutput(k.Sidecar, "failures", "<b>bold")+harness.WaitForCommandOutput(k.Sidecar, "why order-7", "<b>bold"), "\x1b")
}

func TestStatusPageShowsManyDroppedResultsWithLongNamesAboveTheChart(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.Policy = filepath.Join(t.TempDir(), "policy.yaml")
	harness.MustWrite(t, w.Policy, `{version: 2, couch: {rules: [{database: "*", key: target}]}, rabbit: {acks: [{queue: "*", key: target}]}}`)
	s := w.Start("plain", "FENCERIDER_LOCAL_SCOPE=any", "FENCERIDER_TTL_DEFAULT=2m")
	s.WaitReady()
	long := strings.Repeat("long", 50)
	queue := w.Queue + "\x1b[2J\u202e" + long
	_, err := w.Channel.QueueDeclare(queue, true, false, false, false, nil)
	require.NoError(t, err)
	t.Cleanup(func() { _, _ = w.Channel.QueueDelete(queue, false, false, false) })
	_, jobs := harness.StartConsumer(s, queue, 1)
	gets := func(n int) amqp091.Delivery {
		job := amqp091.Publishing{Type: long[:100], MessageId: fmt.Sprint(n, long), Body: fmt.Appendf(nil, `{"target":"%s-%d"}`, long, n)}
		require.NoError(t, w.Channel.Publish("", queue, false, false, job))
		return harness.AwaitJob(w, jobs)
	}

	require.NoError(t, gets(0).Ack(false))
	for n := range 25 {
		job := gets(n)
		harness.SendThrough(s, http.MethodPut, fmt.Sprint("/doc-", n), `{"target":"other-`+long+`"}`)
		require.NoError(t, job.Reject(false))
	}
	gets(0)

	harness.WaitForPageText(t, s, "result_lost by hour: 25 in total")
	page := harness.PageFor(t, s, "localhost", "?paused").Body
	ofKey := harness.PageFor(t, s, "localhost", "?key="+long+"-0").Body
	assert.Regexp(t, `(?s)<h2>Dropped results.*<h2>Failed attempts`, page)
	assert.Contains(t, page, w.Queue+`\u001b[2J\u202e`)
	assert.NotRegexp(t, `[\x{1b}\x{202e}]`, page+ofKey)
	assert.Equal(t, slices.Repeat([]string{"drawn: result_lost timed, 0 wide, 0 injected"}, 3), renderedLayout(t, page))
	assert.Equal(t, slices.Repeat([]string{"drawn: healthy result_lost, 0 wide, 0 injected"}, 3), renderedLayout(t, ofKey))
}
