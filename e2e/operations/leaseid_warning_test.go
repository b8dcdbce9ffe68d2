package operations

import (
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestWorkerThatSendsLeaseIDOnlyInMessagesIsWarned(t *testing.T) {
	t.Parallel()
	const warning = "a document write has no lease ID, although the worker's messages do"
	l := harness.NewFaultFixture(t, 1)
	w := l.World
	require.Equal(t, http.StatusCreated, l.PutFields(`"state":"begun"`))
	require.True(t, l.PublishResult(l.Worker().Channel).Wait())
	require.NotContains(t, l.Logs(), warning, "the worker names its lease nowhere")

	require.NoError(t, l.Channel.Publish("", w.Queue, false, false, harness.MessageWithLease(l.First, "result", false)))

	leasetest.Eventually(t, "the log names the header", func() bool { return strings.Contains(l.Logs(), warning) })
}
