package e2e

import (
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestWorkerThatSendsLeaseIDOnlyInMessagesIsWarned(t *testing.T) {
	t.Parallel()
	const warning = "a document write has no lease ID, although the worker's messages do"
	l := newFaultFixture(t, 1)
	w := l.World
	require.Equal(t, http.StatusCreated, l.put(`"state":"begun"`))
	require.True(t, l.publish(l.Worker().Channel).Wait())
	require.NotContains(t, l.Logs(), warning, "the worker names its lease nowhere")

	require.NoError(t, l.ch.Publish("", w.Queue, false, false, messageWithLease(l.first, "result", false)))

	leasetest.Eventually(t, "the log names the header", func() bool { return strings.Contains(l.Logs(), warning) })
}
