package e2e

import (
	"context"
	"fmt"
	"syscall"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// TestLateArrivalComesBeforeTheSuccessor kills a sidecar while a message of it is still in the
// buffers of a busy broker. The message must arrive before the first one of the successor.
func TestLateArrivalComesBeforeTheSuccessor(t *testing.T) {
	t.Parallel()
	for name, late := range map[string]amqp091.Publishing{
		"a message":            {},
		"a repeatable message": harness.IdempotentMessage("a1"),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			late.Body, late.DeliveryMode = []byte("a1"), amqp091.Persistent
			lateArrival(t, late)
		})
	}
}

// lateArrival runs the test with one kind of message.
func lateArrival(t *testing.T, late amqp091.Publishing) {
	w := harness.NewRecommendedWorld(t, harness.WorkerLogin)
	link, via := harness.Link(t, w.AMQP)
	a := w.StartWithLease("guarded", "target", "FENCERIDER_AMQP_URL="+via)
	k := a.Worker()
	k.MustPublish("a0")
	sent, arrives := link.Seen(string(late.Body)), link.HoldRequests()
	defer arrives()
	require.NoError(t, k.Channel.PublishWithContext(t.Context(), "", w.Queue, false, false, late))
	<-sent
	a.Signal(syscall.SIGKILL)

	b := w.StartWithLease("guarded", "target")
	next, err := b.Worker().Publish("b1")
	require.NoError(t, err)
	select {
	case <-next.Done():
	case <-time.After(2*harness.ArrivalBound + 2*time.Second): // the successor waits, as it should
	}
	arrives()
	ctx, cancel := context.WithTimeout(t.Context(), 40*time.Second)
	defer cancel()
	if ok, err := next.WaitContext(ctx); !ok || err != nil {
		t.Fatalf("confirmed %v, %v", ok, err)
	}
	leasetest.Eventually(t, "the log is empty", func() bool { return !w.HasUnsettledCommits() })
	var got []string
	commits := map[any]string{}
	for _, m := range w.DrainQueue() {
		id := m.Headers[fence.HeaderCommitID]
		if commits[id] == "" {
			got = append(got, string(m.Body))
		} else if last := got[len(got)-1]; last != string(m.Body) {
			t.Errorf("%s arrives once more after %s", m.Body, last)
		}
		commits[id] = string(m.Body)
	}
	if fmt.Sprint(got) != "[a0 a1 b1]" {
		t.Errorf("messages arrived as %v", got)
	}
}
