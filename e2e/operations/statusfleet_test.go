package operations

import (
	"fmt"
	"html"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// inBrowser returns the document that a browser builds from an address.
func inBrowser(t *testing.T, address string, flags ...string) string {
	t.Helper()
	flags = append(flags, "--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-component-update", "--disable-sync")
	flags = append(flags, "--headless", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", "--user-data-dir="+t.TempDir(), "--dump-dom", address)
	dom, err := exec.Command("chromium", flags...).Output()
	require.NoError(t, err, "chromium")
	return string(dom)
}

// TestStatusPageShowsTenSidecarsAndTheirHungKey saves a screenshot if FENCERIDER_TEST_SCREENSHOT names a file.
func TestStatusPageShowsTenSidecarsAndTheirHungKey(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	const rules = `version: 2
rabbit: {acks: [{queue: "*", identity: {target_id: "order-{body.id}"}, acquire: on_delivery}]}
`
	otherPolicy := filepath.Join(t.TempDir(), "other.yaml")
	w.Policy = filepath.Join(t.TempDir(), "policy.yaml")
	harness.MustWrite(t, w.Policy, rules)
	harness.MustWrite(t, otherPolicy, rules+"unleased_writes: pass\n")
	// The leases must outlast the start of a browser on a busy machine.
	settings := []string{"FENCERIDER_TTL_DEFAULT=2m", "FENCERIDER_ARRIVAL_BOUND=30s", "FENCERIDER_LOCAL_SCOPE=any"}
	var fleet []*harness.Sidecar
	for range 9 {
		fleet = append(fleet, w.Start("plain", settings...))
	}
	fleet = append(fleet, w.Start("plain", append(settings, "FENCERIDER_POLICY_FILE="+otherPolicy)...))
	holder, bystander, odd := fleet[0], fleet[8], fleet[9]
	// Each sidecar has a queue of its own, since one whose job waits would take the next job, too.
	give := func(s *harness.Sidecar, order string) {
		s.WaitReady()
		queue := fmt.Sprint(w.Queue, "-", s.Cmd.Process.Pid)
		_, err := w.Channel.QueueDeclare(queue, true, false, false, false, nil)
		require.NoError(t, err)
		t.Cleanup(func() { _, _ = w.Channel.QueueDelete(queue, false, false, false) })
		job := amqp091.Publishing{Headers: amqp091.Table{"task": "shop.ship"}, MessageId: "job-" + order, Body: []byte(`{"id":` + order + `}`)}
		require.NoError(t, w.Channel.Publish("", queue, false, false, job))
		harness.StartConsumer(s, queue, 1)
	}

	give(holder, "7")
	harness.WaitForJobStatus(holder, " at worker ")
	for i, order := range []string{"7", "7", "12", "31"} {
		give(fleet[1+i], order)
	}

	harness.WaitForPageText(t, holder, `warn">ready, but other sidecars are waiting for keys held here</span></h1>`)
	for _, s := range []*harness.Sidecar{bystander, holder} {
		leasetest.Eventually(t, "all sidecars have reported", func() bool {
			page := harness.PageFor(t, s, "localhost", "").Body
			return strings.Count(page, `<td data-name="host">`) == len(fleet) && strings.Contains(page, `"number warn">2<`) &&
				strings.Contains(page, "order-12") && strings.Contains(page, "order-31")
		})
	}
	// A slow browser may never finish a page that reloads itself.
	flags := []string{"--window-size=1100,1130"}
	if file := os.Getenv("FENCERIDER_TEST_SCREENSHOT"); file != "" {
		inBrowser(t, "http://"+holder.Admin+"/?paused", append(flags, "--hide-scrollbars", "--screenshot="+file)...)
	}
	page := inBrowser(t, "http://"+bystander.Admin+"/?paused", flags...)
	rowOf := func(s *harness.Sidecar) string { return harness.RowWith(page, fmt.Sprint(">pid ", s.Cmd.Process.Pid)) }
	assert.Equal(t, 10, strings.Count(page, `<td data-name="host">`))
	assert.Regexp(t, ` ready \S+ \w+ 1 0$`, rowOf(holder))
	assert.Regexp(t, ` ready.* \w+ 0 1$`, rowOf(fleet[1]))
	assert.Contains(t, rowOf(bystander), "this sidecar")
	assert.Contains(t, rowOf(odd), "differs")
	assert.Equal(t, 1, strings.Count(page, "differs"))
	hung := harness.RowWith(page, `data-name="key"`)
	assert.Regexp(t, `^order-7 `+regexp.QuoteMeta(harness.ProcessLabel(holder))+`\) \S+ 2 `, hung)
	assert.Contains(t, hung, harness.ProcessLabel(fleet[1]))
	assert.Contains(t, hung, harness.ProcessLabel(fleet[2]))
	assert.Contains(t, page, `<a href="?why">`)

	link := regexp.MustCompile(`href="(\?key=.*?)"`).FindStringSubmatch(page)[1]
	answer := inBrowser(t, "http://"+bystander.Admin+"/"+link)
	assert.Contains(t, answer, "order-7 is held by "+harness.ProcessLabel(holder))
	assert.Contains(t, answer, "what to do")
}

func TestStatusPageHidesTheFleetFromOtherCallers(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.StartWithLease("plain", "of-a-colleague")
	stranger := w.StartWithLease("plain", "of-a-stranger", "FENCERIDER_PRINCIPAL_ID=stranger")
	s := w.StartWithLease("plain", "own")
	s.MustPut("document", `{}`)

	harness.WaitForPageText(t, s, "of-a-colleague")
	page := harness.WaitForPageText(t, s, "1 sidecar of another owner is hidden")
	assert.NotContains(t, page, "of-a-stranger")
	assert.NotContains(t, page, fmt.Sprint("pid ", stranger.Cmd.Process.Pid))

	foreign := harness.PageFor(t, s, "status.example.com", "")
	assert.Contains(t, foreign.Body, "<strong>own</strong>")
	assert.NotContains(t, foreign.Body, "of-a-colleague")
	assert.Equal(t, http.StatusForbidden, harness.PageFor(t, s, "status.example.com", "?key=own").Code)

	assert.Contains(t, harness.PageFor(t, s, "localhost", "?key="+w.DB+"/document").Body, "found no lease holder, waiting jobs, unfinished writes or earlier leases", "the page reads no document")
	const markup = `"><b>x</b>`
	answer := harness.PageFor(t, stranger, "localhost", "?key="+url.QueryEscape(markup))
	assert.NotContains(t, answer.Body, "<b>")
	assert.Contains(t, html.UnescapeString(answer.Body), markup+": found no lease holder")
}

func TestStatusPageShowsItsOwnPartWithoutValkey(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	link, address := harness.Link(t, w.Valkey)
	s := w.StartWithLease("plain", "own", "FENCERIDER_VALKEY_URL="+address, "FENCERIDER_TTL_DEFAULT=2m")
	s.Control("/v1/leases/release", `{"lease_id":"`+s.MustAcquire(`{"target_id":"finished"}`)+`"}`)
	s.MustAcquire(`{"target_id":"taken"}`)
	w.InvalidateLease(harness.Identity(t, "taken"), leaseclient.StateRevoked)
	harness.WaitForPageText(t, s, "revoked")

	link.SetDown(true)

	page := harness.WaitForPageText(t, s, "the lease store is unreachable")
	assert.Contains(t, page, "<strong>own</strong>")
	assert.Regexp(t, `(?s)<h2>Lost leases</h2>.*>taken<.*<h2>Recently released leases</h2>.*>finished<`, page)
}
