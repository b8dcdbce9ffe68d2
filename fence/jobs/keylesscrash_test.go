package jobs_test

import (
	"slices"
	"strconv"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/fence/policy"
)

// keyless returns a redelivered job without a key, which ends with the given answer.
func keyless(digest string, answer jobs.Outcome) jobs.UnleasedJob {
	return jobs.UnleasedJob{
		Queue: "jobs", Digest: digest, Redelivered: true, Reason: policy.NoWhenMatches, Answer: func() jobs.Outcome { return answer },
	}
}

func firstDelivery(digest string, answer jobs.Outcome) jobs.UnleasedJob {
	j := keyless(digest, answer)
	j.Redelivered = false
	return j
}

func TestClosedChannelInterruptsEqualKeylessMessagesOnlyOnce(t *testing.T) {
	withID := keyless("a", "")
	withID.MessageID = "m1"
	for name, c := range map[string]struct {
		atWorker []jobs.UnleasedJob
		want     []string
	}{
		"different messages":               {[]jobs.UnleasedJob{keyless("a", ""), keyless("b", "")}, []string{"a", "b"}},
		"equal messages":                   {[]jobs.UnleasedJob{keyless("a", ""), keyless("a", ""), keyless("a", "")}, []string{"a", "", ""}},
		"one of them is rejected":          {[]jobs.UnleasedJob{keyless("a", jobs.Rejected), keyless("a", "")}, []string{"a", "a"}},
		"one is acknowledged":              {[]jobs.UnleasedJob{keyless("a", jobs.Acknowledged), keyless("a", "")}, []string{"a", ""}},
		"a first delivery is acknowledged": {[]jobs.UnleasedJob{firstDelivery("a", jobs.Acknowledged), keyless("a", "")}, []string{"", ""}},
		"another message is acknowledged":  {[]jobs.UnleasedJob{firstDelivery("b", jobs.Acknowledged), keyless("a", "")}, []string{"", "a"}},
		"a first delivery":                 {[]jobs.UnleasedJob{firstDelivery("a", ""), keyless("a", "")}, []string{"", "a"}},
		"a message with an ID":             {[]jobs.UnleasedJob{withID}, []string{""}},
	} {
		runScripted(t, name, byIdentity, func(t *testing.T, s *scriptedSidecar) {
			all := s.keepsRecords()
			var ends []func(bool)
			for _, j := range c.atWorker {
				ends = append(ends, s.table.AddUnleased(j))
			}

			for _, end := range ends {
				end(false)
			}

			var digests []string
			for _, r := range *all {
				digests = append(digests, r.Digest)
			}
			assert.Equal(t, c.want, digests)
		})
	}
}

// A row for each message of a large prefetch would evict other jobs' rows from the failure journal.
func TestOnlyTheOldestKeylessMessagesOfEachQueueGetTheirOwnRecords(t *testing.T) {
	runScripted(t, "400 are prefetched", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		all := s.keepsRecords()
		other := keyless("other", "")
		other.Queue = "mails"
		for range 2 {
			*all = nil
			var ends []func(bool)
			for i := range 400 {
				ends = append(ends, s.table.AddUnleased(keyless(strconv.Itoa(i), "")))
			}
			for _, end := range append(ends, s.table.AddUnleased(other)) {
				end(false)
			}

			named := slices.DeleteFunc(*all, func(r jobs.Record) bool { return r.Digest == "" })
			require.Len(t, named, 65)
			assert.Equal(t, []string{"0", "63", "other"}, []string{named[0].Digest, named[63].Digest, named[64].Digest})
		}
	})
}

// Under `exec`, a crash also ends the sidecar, so the next sidecar must check the journal.
func TestRedeliveredKeylessJobIsReportedAsARetry(t *testing.T) {
	runScripted(t, "unless a rule exempts it", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		var queues []string
		s.opts.OnRetryDelivered = func(queue, _ string) { queues = append(queues, queue) }
		s.crash()

		s.table.AddUnleased(firstDelivery("a", ""))
		s.table.AddUnleased(jobs.UnleasedJob{Queue: "exempt", Digest: "a", Redelivered: true})
		s.table.AddUnleased(keyless("a", ""))

		assert.Equal(t, []string{"jobs"}, queues)
	})
}
