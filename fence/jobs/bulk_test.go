package jobs_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/fence/jobs/alerts"
	"github.com/starintel/fencerider/fence/policy"
)

// refusesBulk refuses a request with a document for each target. The key of a document is its target.
func (s *scriptedSidecar) refusesBulk(targets ...string) {
	bulk := alerts.NewBulk(targets)
	for _, key := range targets {
		id := identity(key)
		s.table.WriteFailed(jobs.FailedWrite{Fault: jobs.Permanent, TargetID: key, Lock: id, Identity: id, Key: key, Bulk: bulk})
	}
}

func (s *scriptedSidecar) stores(keys ...string) {
	for _, key := range keys {
		s.table.WriteAccepted(func() jobs.AcceptedWrite { return jobs.AcceptedWrite{Key: key} })
	}
}

func TestBulkOfForeignKeysIsOneDroppedResult(t *testing.T) {
	for name, start := range map[string]func(s *scriptedSidecar, key string) (acknowledge func()){
		"jobs with leases": func(s *scriptedSidecar, key string) func() { return s.deliver(key).Complete },
		"jobs without leases": func(s *scriptedSidecar, _ string) func() {
			end := s.table.AddUnleased(jobs.UnleasedJob{Queue: "jobs"})
			return func() { end(true) }
		},
		"acknowledged jobs": func(s *scriptedSidecar, key string) func() {
			s.deliver(key).Complete()
			return func() {}
		},
	} {
		runScripted(t, name, byIdentity, func(t *testing.T, s *scriptedSidecar) {
			first, second := start(s, "mug"), start(s, "pot")

			s.refusesBulk(thirtyOrders()...)
			s.refusesBulk("bill-1", "bill-2")
			first()
			second()

			require.Equal(t, []string{"order-0", "bill-1"}, s.droppedKeys())
			assert.Contains(t, s.table.DroppedResults()[1].Cause, "one of 30 documents refused")
		})
	}
}

func TestExemptJobsDoNotMultiplyTheAlertOfABulk(t *testing.T) {
	runScripted(t, "fifty have just finished", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		for range 50 {
			s.table.AddUnleased(jobs.UnleasedJob{Queue: "jobs"})(true)
		}
		job := s.deliver("mug")

		s.refusesBulk(thirtyOrders()...)
		job.Complete()

		assert.Equal(t, []string{"order-0"}, s.droppedKeys())
	})
}

func TestJobsWithUnknownKeysDoNotMultiplyTheAlertOfAnothersBulk(t *testing.T) {
	fifty := func(s *scriptedSidecar) (acknowledgements []func(bool)) {
		for range 50 {
			acknowledgements = append(acknowledgements, s.table.AddUnleased(jobs.UnleasedJob{Queue: "mail", Reason: policy.NoRuleForQueue}))
		}
		return acknowledgements
	}
	runScripted(t, "a job with a lease", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		others, job := fifty(s), s.deliver("mug")

		s.refusesBulk(thirtyOrders()...)
		job.Complete()
		for _, acknowledge := range others {
			acknowledge(true)
		}

		assert.Equal(t, []string{"order-0"}, s.droppedKeys())
	})
	runScripted(t, "a timer", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		for _, acknowledge := range fifty(s) {
			acknowledge(true)
		}
		time.Sleep(15 * time.Second) // virtual time: those jobs no longer count as just finished

		s.refusesBulk(thirtyOrders()...)

		assert.Equal(t, []string{"order-0"}, s.droppedKeys())
	})
}

func TestEachJobOfABatchReportsItsDocumentOfABulk(t *testing.T) {
	misspelt, err := policy.Parse([]byte("{version: 2, rabbit: {acks: [{queue: jobs, key: orderid}]}}"), policy.ParseOptions{})
	require.NoError(t, err)
	for name, start := range map[string]func(s *scriptedSidecar, order string) (acknowledge func()){
		"with leases": func(s *scriptedSidecar, order string) func() { return s.deliver(order).Complete },
		"without leases": func(s *scriptedSidecar, order string) func() {
			texts := func() (map[string]string, bool) { return map[string]string{"body.order_id": order}, false }
			delivery := policy.Delivery{Queue: "jobs"}
			_, lack := misspelt.ResolveAck(delivery)
			end := s.table.AddUnleased(jobs.UnleasedJob{Keyless: misspelt.KeylessOf(delivery, lack, texts)})
			return func() { end(true) }
		},
		"of a queue without a rule": func(s *scriptedSidecar, _ string) func() {
			end := s.table.AddUnleased(jobs.UnleasedJob{Queue: "jobs", Reason: policy.NoRuleForQueue})
			return func() { end(true) }
		},
		"acknowledged, without leases": func(s *scriptedSidecar, _ string) func() {
			s.table.AddUnleased(jobs.UnleasedJob{Queue: "jobs", Reason: policy.NoWhenMatches})(true)
			return func() {}
		},
		"acknowledged": func(s *scriptedSidecar, order string) func() {
			s.deliver(order).Complete()
			return func() {}
		},
	} {
		runScripted(t, name, byIdentity, func(t *testing.T, s *scriptedSidecar) {
			var acknowledgements []func()
			for _, order := range thirtyOrders() {
				acknowledgements = append(acknowledgements, start(s, order))
			}

			s.refusesBulk(thirtyOrders()...)
			for _, acknowledge := range acknowledgements {
				acknowledge()
			}

			assert.Equal(t, thirtyOrders(), s.droppedKeys())
		})
	}
}

func TestBulkCountsAsDroppedUntilEachDocumentIsStored(t *testing.T) {
	for name, c := range map[string]struct{ stored, lost []string }{
		"all but the last": {[]string{"a", "b"}, []string{"c"}},
		"only the last":    {[]string{"c"}, []string{"a"}},
		"all":              {[]string{"c", "a", "b"}, nil},
	} {
		runScripted(t, name, byIdentity, func(t *testing.T, s *scriptedSidecar) {
			mug, pot := s.deliver("mug"), s.deliver("pot")
			s.refusesBulk("a", "b", "c")
			s.refusesBulk("a", "b", "c")

			s.stores(c.stored...)
			mug.Complete()
			pot.Complete()

			assert.Equal(t, c.lost, s.droppedKeys())
		})
	}
}
