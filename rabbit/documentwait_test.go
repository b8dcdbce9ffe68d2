package rabbit

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/budget"
	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/rabbit/wire"
)

// shortOfMemory is a connection whose messages would wait an hour for the memory that documents hold.
type shortOfMemory struct {
	*storeOutage
	memory *budget.Budget
}

func newShortOfMemory(t *testing.T) shortOfMemory {
	memory := fencetest.Budget(t, budget.SmallWriteBytes)
	return shortOfMemory{newOutage(t, leaseclient.CodeUnavailable, withBudget(memory, time.Hour)), memory}
}

// waitsBehindDocuments gives documents so many bytes, and sends a message of y that finds no room.
func (s shortOfMemory) waitsBehindDocuments(bytes int64) {
	documents := s.memory.Open()
	s.t.Cleanup(documents.Close)
	documents.Add(bytes)
	s.worker.put(publishFrames(1, "", "y", make([]byte, 32<<10)))
	leasetest.Eventually(s.t, "the message waits", func() bool { return s.memory.Status().Waiting == 1 })
}

func TestDocumentOfAWorkerWithConfirmsWaitsForNoMemoryOfAMessage(t *testing.T) {
	t.Parallel()
	s := newShortOfMemory(t)
	s.sends(selectFrame(1), openFrame(2))
	s.waitsBehindDocuments(budget.SmallWriteBytes)

	s.passesDocument("y")

	assert.Equal(t, 1, s.memory.Status().Waiting)
}

func TestMessageGetsTheMemoryThatAWaitingDocumentHolds(t *testing.T) {
	t.Parallel()
	s := newShortOfMemory(t)
	s.sends(message("z"))
	s.waitsBehindDocuments(budget.SmallWriteBytes - s.memory.Status().Writes)

	s.passesDocument("y")

	assert.True(t, slices.ContainsFunc(slices.Concat(s.gate.Begun()...), func(cm leaseclient.Commit) bool { return cm.Target == " y" }))
}

func TestDocumentWaitsForADropIfLostMessageOfItsLease(t *testing.T) {
	t.Parallel()
	named := wire.AppendTextField(nil, fence.HeaderLease, fencetest.Ref("y", 1).LeaseID)
	onlyX := rabbitPolicy(t, `{unmatched: pass, rules: [{exchange: "", routing_key: x, identity: {target_id: x}}]}`)
	o := newOutage(t, leaseclient.CodeUnavailable, func(o *Options) { o.Policy = func() *policy.Policy { return onlyX } })
	o.holdsMessages(message("x"), messageFrames("unmatched", "event", named, ""))
	o.passesDocument("y")

	o.worker.put(messageFrames("unmatched", "subtask", wire.AppendTextField(named, headerDropIfLost, "true"), ""))

	assert.True(t, o.holdsDocument("y"))
	o.passesDocument("z")
}

func TestDocumentWaitsForNoBacklogOfUnfencedMessages(t *testing.T) {
	t.Parallel()
	o := newOutage(t, leaseclient.CodeUnavailable)
	o.sends(message("free"), openFrame(2), selectFrame(2))
	stalled := make(chan struct{})
	o.gate.Delay = func(context.Context, leaseclient.Ref) { o.refusals.Store(2); <-stalled }
	defer close(stalled)
	o.holdsMessages(publishFrames(2, "", "x", []byte("with a confirm")))

	o.fillsReadAhead("free")

	o.passesDocument("y")
}

func TestDocumentFailsWithTheMessageThatItHasWaitedFor(t *testing.T) {
	t.Parallel()
	held := fencetest.Ref("x", 1)
	toAcquire := leaseclient.Ref{Identity: held.Identity}
	for name, c := range map[string]struct {
		refusal  leaseclient.Code
		document leaseclient.Ref
		want     error
	}{
		"the message gets no lease":               {leaseclient.CodeConflict, toAcquire, errMessageFailed},
		"the message is refused for good":         {leaseclient.CodeTooLarge, held, errMessageFailed},
		"the message is dropped with its channel": {leaseclient.CodeTooLarge, fencetest.Ref("y", 1), errMessageFailed},
		"the document would get a later lease":    {leaseclient.CodeLost, toAcquire, errMessageFailed},
		"a lost lease is left to the gate":        {leaseclient.CodeLost, held, nil},
		"only a message of another lease fails":   {leaseclient.CodeTooLarge, fencetest.Ref("z", 1), nil},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := newOutage(t, c.refusal)
			o.sends(openFrame(2))
			stall, endStall := context.WithCancel(t.Context())
			o.gate.Delay = func(context.Context, leaseclient.Ref) { <-stall.Done() }
			o.sendsAlone(message("x"))
			o.sendsAlone(message("y"))
			o.sendsAlone(publishFrames(2, "", "z", []byte("on another channel")))
			result := make(chan error, 1)
			o.group.Go(func() {
				_, err := o.server.AwaitFireAndForget(t.Context(), []leaseclient.Ref{c.document})
				result <- err
			})
			leasetest.Eventually(t, "the document waits", func() bool { return o.jobs.shownWaits() > 0 })

			endStall()

			assert.Equal(t, c.want, <-result)
		})
	}
}
