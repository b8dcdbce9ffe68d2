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
func (s *scripted) refusesBulk(targets ...string) {
	bulk := alerts.NewBulk(targets)
	for _, target := range targets {
		id := identity(target)
		s.table.WriteFailed(jobs.FailedWrite{Fault: jobs.Permanent, TargetID: target, Lock: id, Identity: id, Key: target, Bulk: bulk})
	}
}

func (s *scripted) stores(keys ...string) {
	for _, key := range keys {
		s.table.WriteAccepted(func() jobs.AcceptedWrite { return jobs.AcceptedWrite{Key: key} })
	}
}

func TestBulkOfForeignKeysIsOneLostResult(t *testing.T) {
	for name, start := range map[string]func(s *scripted, key string) (acknowledge func()){
		"jobs with leases": func(s *scripted, key string) func() { return s.gets(key).Done },
		"jobs without leases": func(s *scripted, _ string) func() {
			end := s.table.AddUnleased(jobs.UnleasedJob{Queue: "jobs"})
			return func() { end(true) }
		},
		"acknowledged jobs": func(s *scripted, key string) func() {
			s.gets(key).Done()
			return func() {}
		},
	} {
		runScripted(t, name, byIdentity, func(t *testing.T, s *scripted) {
			first, second := start(s, "mug"), start(s, "pot")

			s.refusesBulk(thirtyOrders()...)
			s.refusesBulk("bill-1", "bill-2")
			first()
			second()

			require.Equal(t, []string{"order-0", "bill-1"}, s.lostTargets())
			assert.Contains(t, s.table.LostResults()[1].Cause, "one of 30 refused documents")
		})
	}
}

func TestExemptJobsDoNotMultiplyTheAlertOfABulk(t *testing.T) {
	runScripted(t, "fifty have just finished", byIdentity, func(t *testing.T, s *scripted) {
		for range 50 {
			s.table.AddUnleased(jobs.UnleasedJob{Queue: "jobs"})(true)
		}
		job := s.gets("mug")

		s.refusesBulk(thirtyOrders()...)
		job.Done()

		assert.Equal(t, []string{"order-0"}, s.lostTargets())
	})
}

func TestJobsWithUnknownKeysDoNotMultiplyTheAlertOfAnothersBulk(t *testing.T) {
	fifty := func(s *scripted) (acknowledgements []func(bool)) {
		for range 50 {
			acknowledgements = append(acknowledgements, s.table.AddUnleased(jobs.UnleasedJob{Queue: "mail", Reason: policy.NoRuleForQueue}))
		}
		return acknowledgements
	}
	runScripted(t, "a job with a lease", byIdentity, func(t *testing.T, s *scripted) {
		others, job := fifty(s), s.gets("mug")

		s.refusesBulk(thirtyOrders()...)
		job.Done()
		for _, acknowledge := range others {
			acknowledge(true)
		}

		assert.Equal(t, []string{"order-0"}, s.lostTargets())
	})
	runScripted(t, "a timer", byIdentity, func(t *testing.T, s *scripted) {
		for _, acknowledge := range fifty(s) {
			acknowledge(true)
		}
		time.Sleep(15 * time.Second) // virtual time: those jobs no longer count as just finished

		s.refusesBulk(thirtyOrders()...)

		assert.Equal(t, []string{"order-0"}, s.lostTargets())
	})
}

func TestEachJobOfABatchReportsItsDocumentOfABulk(t *testing.T) {
	misspelt, err := policy.Parse([]byte("{version: 2, rabbit: {acks: [{queue: jobs, key: orderid}]}}"), policy.ParseOptions{})
	require.NoError(t, err)
	for name, start := range map[string]func(s *scripted, order string) (acknowledge func()){
		"with leases": func(s *scripted, order string) func() { return s.gets(order).Done },
		"without leases": func(s *scripted, order string) func() {
			texts := func() (map[string]string, bool) { return map[string]string{"body.order_id": order}, false }
			delivery := policy.Delivery{Queue: "jobs"}
			_, lack := misspelt.ResolveAck(delivery)
			end := s.table.AddUnleased(jobs.UnleasedJob{Keyless: misspelt.KeylessOf(delivery, lack, texts)})
			return func() { end(true) }
		},
		"of a queue without a rule": func(s *scripted, _ string) func() {
			end := s.table.AddUnleased(jobs.UnleasedJob{Queue: "jobs", Reason: policy.NoRuleForQueue})
			return func() { end(true) }
		},
		"acknowledged, without leases": func(s *scripted, _ string) func() {
			s.table.AddUnleased(jobs.UnleasedJob{Queue: "jobs", Reason: policy.NoWhenMatches})(true)
			return func() {}
		},
		"acknowledged": func(s *scripted, order string) func() {
			s.gets(order).Done()
			return func() {}
		},
	} {
		runScripted(t, name, byIdentity, func(t *testing.T, s *scripted) {
			var acknowledgements []func()
			for _, order := range thirtyOrders() {
				acknowledgements = append(acknowledgements, start(s, order))
			}

			s.refusesBulk(thirtyOrders()...)
			for _, acknowledge := range acknowledgements {
				acknowledge()
			}

			assert.Equal(t, thirtyOrders(), s.lostTargets())
		})
	}
}

func TestBulkIsLostUntilEachDocumentIsStored(t *testing.T) {
	for name, c := range map[string]struct{ stored, lost []string }{
		"all but the last": {[]string{"a", "b"}, []string{"c"}},
		"only the last":    {[]string{"c"}, []string{"a"}},
		"all":              {[]string{"c", "a", "b"}, nil},
	} {
		runScripted(t, name, byIdentity, func(t *testing.T, s *scripted) {
			mug, pot := s.gets("mug"), s.gets("pot")
			s.refusesBulk("a", "b", "c")
			s.refusesBulk("a", "b", "c")

			s.stores(c.stored...)
			mug.Done()
			pot.Done()

			assert.Equal(t, c.lost, s.lostTargets())
		})
	}
}
