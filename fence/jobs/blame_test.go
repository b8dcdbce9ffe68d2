package jobs_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/fence/policy"
)

// refusesForGood refuses a write for a target. named is the lease in its header.
func (s *scripted) refusesForGood(target, named string) {
	id := identity(target)
	s.table.WriteFailed(jobs.FailedWrite{Fault: jobs.Permanent, Key: "write", TargetID: target, Lock: id, Identity: id, Named: named})
}

// blamed returns the ids of the jobs that the lost results name.
func (s *scripted) blamed() (ids []string) {
	for _, r := range s.table.LostResults() {
		for _, j := range r.Jobs {
			ids = append(ids, j.MessageID)
		}
	}
	return ids
}

func TestWriteThatNamesAnEndedRunIsThatRuns(t *testing.T) {
	for _, target := range []string{"a", "b"} {
		runScripted(t, "beside a job of "+target, byIdentity, func(t *testing.T, s *scripted) {
			all := s.keepsRecords()
			slow := s.getsWithID("a", "slow")
			reject(slow)
			passes(hold / 2)
			healthy := s.getsWithID(target, "healthy")

			s.refusesForGood("a", slow.Ref().LeaseID)
			acknowledge(healthy)

			assert.Equal(t, "rejected slow; result_lost slow a; acknowledged healthy", all.String())
			assert.Equal(t, []string{"slow"}, s.blamed())
			assert.Equal(t, slow.Ref().Token, (*all)[1].Token)
		})
	}
}

func TestTemporaryRefusalUnderAnEndedLeaseStillRepeatsTheJobOfItsKey(t *testing.T) {
	runScripted(t, "only reports follow the name", byIdentity, func(t *testing.T, s *scripted) {
		slow := s.getsWithID("a", "slow")
		reject(slow)
		next := s.getsWithID("a", "next")

		s.table.WriteFailed(jobs.FailedWrite{Fault: jobs.Refused, Key: "write", TargetID: "a", Identity: identity("a"), Named: slow.Ref().LeaseID})

		assert.True(t, next.NeedsRerun())
	})
}

func TestJobThatNamesItsLeaseIsNoSuspectBesideALikelierAuthor(t *testing.T) {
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
		runScripted(t, story, byIdentity, func(t *testing.T, s *scripted) {
			healthy := s.getsWithID("a", "healthy")
			var other jobs.Job
			var endUnleased func(bool)
			steps := map[string]func(){
				"keyless": func() {
					endUnleased = s.table.AddUnleased(jobs.UnleasedJob{MessageID: "keyless", Reason: policy.NoWhenMatches})
				},
				"exempt":                   func() { s.table.AddUnleased(jobs.UnleasedJob{MessageID: "exempt"}) },
				"other":                    func() { other = s.getsWithID("b", "other") },
				"name":                     func() { s.table.Named(healthy.Ref().LeaseID) },
				"refuse":                   func() { s.refusesForGood("c", "") },
				"refuse its key":           func() { s.refusesForGood("a", "") },
				"refuse a forgotten lease": func() { s.refusesForGood("a", "lease_forgotten") },
				"end keyless":              func() { endUnleased(true) },
				"acknowledge":              func() { acknowledge(healthy) },
				"acknowledge other":        func() { acknowledge(other) },
				"reject other":             func() { reject(other) },
			}

			for step := range strings.SplitSeq(story, ", ") {
				steps[step]()
			}

			assert.Len(t, s.table.LostResults(), 1)
			assert.Equal(t, want, s.blamed())
		})
	}
}

func TestPrefetchedJobOfAWorkerThatNamesItsLeasesIsNoSuspectForAKeylessJobsKey(t *testing.T) {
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
		runScripted(t, name, byIdentity, func(t *testing.T, s *scripted) {
			earlier := s.getsWithID("a", "earlier")
			if c.names {
				s.table.Named(earlier.Ref().LeaseID)
			}
			acknowledge(earlier)
			endKeyless := s.table.AddUnleased(jobs.UnleasedJob{
				MessageID: "keyless",
				Reason:    policy.NoWhenMatches,
				Keyless:   misspelt.KeylessOf(delivery, lack, texts),
			})
			prefetched := s.getsWithID("b", "prefetched")

			s.refusesForGood(c.refused, "")
			endKeyless(true)
			acknowledge(prefetched)

			assert.Equal(t, c.want, s.blamed())
		})
	}
}
