package e2e

import (
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestAckIsNotCountedAsAWriteAndEachLeaseShowsItsKey(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobs()
	s := w.Start("plain")
	s.WaitReady()

	w.QueueJobs("x")
	_, jobs := harness.StartConsumer(s, w.Queue+"-jobs", 1)
	require.NoError(t, harness.AwaitJob(w, jobs).Ack(false))
	leasetest.Eventually(t, "the lease ends", func() bool { return strings.Contains(s.Logs(), `"lease ended"`) })

	_, status := harness.ExitCode(w.Command(harness.ClientSettings(s), "status"))
	assert.Regexp(t, `acknowledgements and rejections from the worker \(.* rejected jobs\)\n +allowed by the sidecar +1\n`, status)
	assert.NotRegexp(t, `rabbit +(accepted|allowed)`, status)
	assert.Contains(t, s.StatusJSON(t), `{"adapter":"rabbit","code":"accepted","count":1,"acknowledgements":1}`)
	request, err := http.NewRequest(http.MethodGet, "http://"+s.Admin+"/", nil)
	require.NoError(t, err)
	page, err := w.Send(request)
	require.NoError(t, err)
	assert.Contains(t, page.Body, "<h2>Acknowledgements and rejections from the worker</h2>")
	assert.NotRegexp(t, `<td>rabbit</td><td>(accepted|allowed)`, page.Body)

	for line := range strings.Lines(s.Logs()) {
		if strings.Contains(line, `"lease_id"`) {
			assert.Contains(t, line, `"target_id":"x"`)
		}
	}
}

func TestLogNamesAMissingVirtualHost(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	s := w.Start("plain")
	s.WaitReady()

	_, err := amqp091.Dial((&url.URL{Scheme: "amqp", User: w.AMQP.User, Host: s.AMQP, Path: "/missing"}).String())
	require.Error(t, err)
	leasetest.Eventually(t, "the log names it", func() bool { return strings.Contains(s.Logs(), `refused the virtual host \"missing\"`) })
	assert.NotContains(t, s.Logs(), "refused the login")
}
