package jobs_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

// refuses refuses a write with some content for good.
func (s *scriptedSidecar) refuses(key, content string) {
	s.table.WriteFailed(jobs.FailedWrite{Fault: jobs.Permanent, TargetID: key, Key: content})
}

// droppedKeys returns the target of each dropped result in the log.
func (s *scriptedSidecar) droppedKeys() (all []string) {
	for _, line := range s.logs.FilterMessageSnippet("a result is lost").All() {
		all = append(all, fmt.Sprint(line.ContextMap()["target_id"]))
	}
	return all
}

func thirtyOrders() (all []string) {
	for n := range 30 {
		all = append(all, fmt.Sprint("order-", n))
	}
	return all
}

func TestEachOfOverlappingJobsReportsItsDroppedResult(t *testing.T) {
	withLease := func(s *scriptedSidecar, order string) func() { return s.deliver(order).Complete }
	withoutLease := func(s *scriptedSidecar, _ string) func() {
		end := s.table.AddUnleased(jobs.UnleasedJob{Queue: "jobs"})
		return func() { end(true) }
	}
	for name, c := range map[string]struct {
		start func(s *scriptedSidecar, order string) (acknowledge func())
		// written is the target of a job's write, and reported that of its alert. Both are formats for the job's order.
		written, reported string
	}{
		"no lease, own keys":   {withoutLease, "%s", "%s"},
		"no lease, one key":    {withoutLease, "mug%.0s", "mug%.0s"},
		"no lease, no key":     {withoutLease, "%.0s", "%.0s"},
		"leases, foreign keys": {withLease, "bill-%s", "bill-%s"},
	} {
		runScripted(t, name, byIdentity, func(t *testing.T, s *scriptedSidecar) {
			var acknowledgements []func()
			var want []string
			for _, order := range thirtyOrders() {
				acknowledgements = append(acknowledgements, c.start(s, order))
				want = append(want, fmt.Sprintf(c.reported, order))
			}

			for _, order := range thirtyOrders() {
				s.refuses(fmt.Sprintf(c.written, order), "result of "+order)
			}
			for _, acknowledge := range acknowledgements {
				acknowledge()
			}

			assert.Equal(t, want, s.droppedKeys())
			assert.Len(t, s.alerts, len(want))
			assert.Equal(t, len(want), s.table.DroppedResults()[0].Number)
		})
	}
}

func TestWritesOfOneJobForOneKeyAreOneDroppedResult(t *testing.T) {
	misspelt, err := policy.Parse([]byte("{version: 2, rabbit: {acks: [{queue: jobs, key: orderid}]}}"), policy.ParseOptions{})
	require.NoError(t, err)
	start := func(s *scriptedSidecar, order string) func(finished bool) {
		texts := func() (map[string]string, bool) { return map[string]string{"body.order_id": order}, false }
		delivery := policy.Delivery{Queue: "jobs"}
		_, lack := misspelt.ResolveAck(delivery)
		return s.table.AddUnleased(jobs.UnleasedJob{Keyless: misspelt.KeylessOf(delivery, lack, texts)})
	}

	runScripted(t, "beside a job of another key", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		writer, bystander := start(s, "mug"), start(s, "pot")

		s.refuses("mug", "document")
		s.refuses("mug", "event")
		writer(true)
		bystander(true)

		assert.Equal(t, []string{"mug"}, s.droppedKeys())
	})
	runScripted(t, "but equal writes of two jobs of that key are two", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		first, second := start(s, "mug"), start(s, "mug")

		s.refuses("mug", "count 1")
		s.refuses("mug", "count 1")
		first(true)
		second(true)

		assert.Equal(t, []string{"mug", "mug"}, s.droppedKeys())
	})
	runScripted(t, "before a later job", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		writer := start(s, "mug")
		s.refuses("", "document")
		s.refuses("", "event")

		start(s, "pot")(true)
		require.Empty(t, s.alerts, "while the author runs")

		writer(true)
		start(s, "pan")(true)
		assert.Len(t, s.alerts, 1)
	})
	runScripted(t, "if the write that found no room is the only one missing", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		const kept = 4096
		writer := start(s, "mug")
		for n := range kept + 1 {
			s.refuses("mug", fmt.Sprint(n))
		}

		for n := range kept + 1 {
			if n != kept-1 {
				s.table.WriteAccepted(func() jobs.AcceptedWrite { return jobs.AcceptedWrite{Key: fmt.Sprint(n)} })
			}
		}
		writer(true)

		assert.Equal(t, []string{"mug"}, s.droppedKeys())
	})
}

func TestKeylessWritesOfOneJobBlameNoFurtherJob(t *testing.T) {
	runScripted(t, "with leases", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		writer, bystander := s.deliver("mug"), s.deliver("pot")

		s.refuses("", "first line")
		s.refuses("", "second line")
		writer.Complete()
		bystander.Complete()

		assert.Equal(t, []string{"mug"}, s.droppedKeys())
	})
}

func TestRetryOfAKeylessWriteClearsOnlyItsOwnJob(t *testing.T) {
	runScripted(t, "with leases", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		loser := s.deliver("mug")
		s.refuses("", "of the mug")
		retrier := s.deliver("pot")
		s.refuses("", "of the pot")

		s.table.WriteAccepted(func() jobs.AcceptedWrite { return jobs.AcceptedWrite{Key: "of the pot"} })
		retrier.Complete()
		loser.Complete()

		assert.Equal(t, []string{"mug"}, s.droppedKeys())
	})
}

func TestJobWithItsOwnRefusalLeavesAKeylessOneToAnotherJob(t *testing.T) {
	runScripted(t, "with leases", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		mug, pot := s.deliver("mug"), s.deliver("pot")

		s.refuses("", "of the pot")
		s.table.WriteFailed(jobs.FailedWrite{Fault: jobs.Permanent, TargetID: "mug", Identity: identity("mug"), Key: "of the mug"})
		mug.Complete()
		pot.Complete()

		assert.Equal(t, []string{"mug", "pot"}, s.droppedKeys())
	})
}

func TestKeylessRefusalAfterAJobsOwnBlamesNoFurtherJob(t *testing.T) {
	runScripted(t, "with leases", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		writer, bystander := s.deliver("mug"), s.deliver("pot")

		s.table.WriteFailed(jobs.FailedWrite{Fault: jobs.Permanent, TargetID: "mug", Identity: identity("mug"), Key: "first line"})
		s.refuses("", "second line")
		writer.Complete()
		bystander.Complete()

		assert.Equal(t, []string{"mug"}, s.droppedKeys())
	})
}

func TestStatusDropsAdviceWhoseReasonIsGone(t *testing.T) {
	runScripted(t, "a rule finds its first key", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		p := s.opts.Policy()
		end := s.table.AddUnleased(jobs.UnleasedJob{Queue: "q"})
		write, err := p.ResolveDocument(policy.DocumentWrite{Database: "db", ID: "a", Doc: []byte(`{"target":"a"}`)})
		require.NoError(t, err)
		hint := p.Hint(write, &leaseclient.Error{Code: leaseclient.CodeLost}, policy.WorkerJobs{Unleased: true}, true)
		s.table.WriteFailed(jobs.FailedWrite{Fault: jobs.Permanent, TargetID: "a", Cause: "refused", Hint: hint})
		end(true)
		require.Len(t, s.table.Hints(), 1)
		require.Contains(t, s.table.DroppedResults()[0].Cause, "check the spelling")

		_, err = p.ResolveAck(policy.Delivery{Queue: "q", Body: []byte(`{"target":"b"}`)})

		require.NoError(t, err)
		assert.Empty(t, s.table.Hints())
		assert.Equal(t, "a job has no lease; refused", s.table.DroppedResults()[0].Cause)
	})
}
