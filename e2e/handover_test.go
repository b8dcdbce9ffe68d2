package e2e

import (
	"encoding/json"
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// TestHandoverOfAThousandUnconfirmedMessages kills a sidecar with a thousand accepted messages. All
// of them must arrive before the successor's first message, in order.
func TestHandoverOfAThousandUnconfirmedMessages(t *testing.T) {
	t.Parallel()
	const n = 1000
	w := harness.NewRecommendedWorld(t, harness.SidecarLogin)
	cut, via := harness.Link(t, w.AMQP)
	bound := "FENCERIDER_ARRIVAL_BOUND=8s"
	a := w.StartWithLease("guarded", "target", bound, "FENCERIDER_AMQP_URL="+via)
	k := a.Worker()

	// From here on the broker gets no message of this sidecar.
	cut.DropRequests("m-")
	for i := range n {
		_, err := k.Publish(fmt.Sprintf("m-%04d", i))
		require.NoError(t, err)
	}
	leasetest.Eventually(t, "all are accepted", func() bool { return w.OpenCommitCount(harness.Identity(t, "target")) == n })

	out, err := w.Command(nil, "log", "list", "--json").Output()
	var logs []struct {
		Total   int
		Commits []struct{ Kind, Target string }
	}
	if err == nil {
		err = json.Unmarshal(out, &logs)
	}
	if err != nil || len(logs) != 1 || logs[0].Total != n || len(logs[0].Commits) != leaseclient.MaxLoggedEntries || logs[0].Commits[0].Kind != "publish" ||
		strings.Contains(string(out), "m-0000") {
		t.Errorf("log list: %v %.500s", err, out)
	}

	a.Signal(syscall.SIGKILL)
	<-a.Exited
	if ms := w.DrainQueue(); len(ms) > 0 {
		t.Fatalf("%d messages have arrived: the test shows nothing", len(ms))
	}

	b := w.StartWithLease("guarded", "target", bound)
	start := time.Now()
	b.Worker().MustPublish("successor")
	took := time.Since(start)

	ms := w.DrainQueue()
	v := harness.FencingViolations(ms, "successor", false)
	require.Empty(t, v, strings.Join(v, "\n"))
	if len(ms) != n+1 {
		t.Fatalf("%d messages", len(ms))
	}
	for i, m := range ms[:n] {
		if string(m.Body) != fmt.Sprintf("m-%04d", i) || harness.Token(m) != 1 {
			t.Fatalf("message %d is %s of token %d", i, m.Body, harness.Token(m))
		}
	}
	t.Logf("the successor's first message was confirmed after %v, of which up to the arrival bound is waiting for the predecessor", took.Round(time.Millisecond))
}
