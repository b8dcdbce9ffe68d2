package jobs_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/fence/policy"
)

// refusesPermanently refuses a write for a target. named is the lease in its header.
func (s *scriptedSidecar) refusesPermanently(key, sentLeaseID string) {
	id := identity(key)
	s.table.WriteFailed(jobs.FailedWrite{Fault: jobs.Permanent, Key: "write", TargetID: key, Lock: id, Identity: id, SentLeaseID: sentLeaseID})
}

// blamed returns the ids of the jobs that the dropped results name.
func (s *scriptedSidecar) blamed() (ids []string) {
	for _, r := range s.table.DroppedResults() {
		for _, j := range r.Jobs {
			ids = append(ids, j.MessageID)
		}
	}
	return ids
}

func TestWriteWithAnEndedAttemptsLeaseIDIsAttributedToIt(t *testing.T) {
	for _, key := range []string{"a", "b"} {
		runScripted(t, "beside a job of "+key, byIdentity, func(t *testing.T, s *scriptedSidecar) {
			all := s.keepsRecords()
			slow := s.getsWithID("a", "slow")
			reject(slow)
			advanceTime(hold / 2)
			healthy := s.getsWithID(key, "healthy")

			s.refusesPermanently("a", slow.Ref().LeaseID)
			acknowledge(healthy)

			assert.Equal(t, "rejected slow; result_lost slow a; acknowledged healthy", all.String())
			assert.Equal(t, []string{"slow"}, s.blamed())
			assert.Equal(t, slow.Ref().Token, (*all)[1].Token)
		})
	}
}

func TestTemporaryRefusalUnderAnEndedLeaseStillRetriesTheJobOfItsKey(t *testing.T) {
	runScripted(t, "only reports follow the name", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		slow := s.getsWithID("a", "slow")
		reject(slow)
		next := s.getsWithID("a", "next")

		s.table.WriteFailed(jobs.FailedWrite{Fault: jobs.Refused, Key: "write", TargetID: "a", Identity: identity("a"), SentLeaseID: slow.Ref().LeaseID})

		assert.True(t, next.NeedsRetry())
	})
}

func TestJobThatSendsItsLeaseIDIsNotSuspectedOverALikelierWriter(t *testing.T) {
	for story, want := range map[string][]string{
		"keyless, name, refuse, end keyless":          {"keyless"},
		"keyless, refuse, name, end keyless":          {"keyless"},
		"keyless, name, refuse, acknowledge":          {"keyless"},
		"name, acknowledge, keyless, refuse its key":  {"keyless"},
		"keyless, refuse, end keyless":                {"keyless", "healthy"},
		"exempt, name, refuse, acknowledge":           {"exempt", "healthy"},
		"other, name, refuse, reject other":           {"other"},
		"other, name, refuse, acknowledge other":      {"healthy", "other"},
		"name, refuse, acknowledge":                   {"healthy"},
		"name, refuse its key, acknowledge":           {"healthy"},
		"name, refuse a forgotten lease, acknowledge": nil,
		"refuse a forgotten lease, acknowledge":       {"healthy"},
	} {
		runScripted(t, story, byIdentity, func(t *testing.T, s *scriptedSidecar) {
			healthy := s.getsWithID("a", "healthy")
			var other jobs.Job
			var endUnleased func(bool)
			steps := map[string]func(){
				"keyless": func() {
					endUnleased = s.table.AddUnleased(jobs.UnleasedJob{MessageID: "keyless", Reason: policy.NoWhenMatches})
				},
				"exempt":                   func() { s.table.AddUnleased(jobs.UnleasedJob{MessageID: "exempt"}) },
				"other":                    func() { other = s.getsWithID("b", "other") },
				"name":                     func() { s.table.ByID(healthy.Ref().LeaseID) },
				"refuse":                   func() { s.refusesPermanently("c", "") },
				"refuse its key":           func() { s.refusesPermanently("a", "") },
				"refuse a forgotten lease": func() { s.refusesPermanently("a", "lease_forgotten") },
				"end keyless":              func() { endUnleased(true) },
				"acknowledge":              func() { acknowledge(healthy) },
				"acknowledge other":        func() { acknowledge(other) },
				"reject other":             func() { reject(other) },
			}

			for step := range strings.SplitSeq(story, ", ") {
				steps[step]()
			}

			assert.Len(t, s.table.DroppedResults(), 1)
			assert.Equal(t, want, s.blamed())
		})
	}
}

func TestPrefetchedJobOfAWorkerThatSendsItsLeaseIDsIsNoSuspectForAKeylessJobsKey(t *testing.T) {
	misspelt, err := policy.Parse([]byte("{version: 2, rabbit: {acks: [{queue: jobs, key: orderid}]}}"), policy.ParseOptions{})
	require.NoError(t, err)
	delivery := policy.Delivery{Queue: "jobs"}
	_, lack := misspelt.ResolveAck(delivery)
	texts := func() (map[string]string, bool) { return map[string]string{"body.order_id": "mug"}, false }

	for name, c := range map[string]struct {
		names   bool
		refused string
		want    []string
	}{
		"the keyless job has the key":       {names: true, refused: "mug", want: []string{"keyless"}},
		"no job has the key":                {names: true, refused: "pot", want: []string{"keyless", "prefetched"}},
		"the worker has never named leases": {refused: "mug", want: []string{"keyless", "prefetched"}},
	} {
		runScripted(t, name, byIdentity, func(t *testing.T, s *scriptedSidecar) {
			earlier := s.getsWithID("a", "earlier")
			if c.names {
				s.table.ByID(earlier.Ref().LeaseID)
			}
			acknowledge(earlier)
			endKeyless := s.table.AddUnleased(jobs.UnleasedJob{
				MessageID: "keyless",
				Reason:    policy.NoWhenMatches,
				Keyless:   misspelt.KeylessOf(delivery, lack, texts),
			})
			prefetched := s.getsWithID("b", "prefetched")

			s.refusesPermanently(c.refused, "")
			endKeyless(true)
			acknowledge(prefetched)

			assert.Equal(t, c.want, s.blamed())
		})
	}
}
