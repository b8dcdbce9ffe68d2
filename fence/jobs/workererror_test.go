package jobs_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

// withErrors has the ending, the job's id and the error of each record, and marks the amendments.
func (all *records) withErrors() string {
	var lines []string
	for _, r := range *all {
		line := strings.TrimSpace(fmt.Sprint(r.DisplayOutcome(), " ", r.MessageID, " ", r.Error))
		if r.Amends {
			line += " (amends)"
		}
		lines = append(lines, line)
	}
	return strings.Join(lines, "; ")
}

func (s *scriptedSidecar) reportError(leaseID, messageID, text string) {
	s.table.RecordError(jobs.ErrorReport{Error: jobs.WorkerError{Type: "E", Text: text}, LeaseID: leaseID, MessageID: messageID})
}

func (s *scriptedSidecar) reportRetry(leaseID, messageID string) {
	s.table.RecordError(jobs.ErrorReport{Error: jobs.WorkerError{Type: "E", Text: "down", Retried: true}, LeaseID: leaseID, MessageID: messageID})
}

func acknowledge(j jobs.Job) {
	j.RecordAck()
	j.Complete()
}

func reject(j jobs.Job) {
	j.RecordReject()
	j.Complete()
}

func TestErrorReachesItsAttemptBeforeAndAfterTheAck(t *testing.T) {
	for story, want := range map[string]string{
		"error, reject":                 "rejected j boom",
		"error, acknowledge":            "raised j boom",
		"error, close":                  "requeued j boom",
		"reject, error":                 "rejected j; rejected j boom (amends)",
		"acknowledge, error, error":     "acknowledged j; raised j boom (amends)",
		"error, reject, error":          "rejected j boom",
		"error, exit, reject":           "rejected j boom",
		"exit, reject":                  "rejected j exit",
		"error, recover, acknowledge":   "acknowledged j",
		"hang, error":                   "repeated j",
		"error, hang":                   "repeated j",
		"foreign error, reject":         "rejected j",
		"reject, foreign error":         "rejected j",
		"reject, next job, error":       "rejected j; acknowledged next; rejected j boom (amends)",
		"error, foreign recover, close": "requeued j boom",
		"retry, acknowledge":            "retried j down",
		"acknowledge, retry":            "acknowledged j; retried j down (amends)",
		"retry, close":                  "requeued j down",
		"retry, hang":                   "repeated j",
	} {
		runScripted(t, story, byIdentity, func(t *testing.T, s *scriptedSidecar) {
			all := s.keepsRecords()
			j := s.getsWithID("a", "j")
			lease := j.Ref().LeaseID
			none := func(leaseclient.Identity) bool { return false }
			steps := map[string]func(){
				"error":   func() { s.reportError(lease, "", "boom") },
				"recover": func() { s.table.RecordRecovery(lease, nil) },
				"retry":   func() { s.reportRetry(lease, "") },
				"exit": func() {
					s.table.RecordError(jobs.ErrorReport{Error: jobs.WorkerError{Type: "WorkerLostError", Text: "exit"}, LeaseID: lease})
				},
				"foreign error": func() {
					s.table.RecordError(jobs.ErrorReport{Error: jobs.WorkerError{Text: "boom"}, LeaseID: lease, MayUse: none})
				},
				"foreign recover": func() { s.table.RecordRecovery(lease, none) },
				"acknowledge":     func() { acknowledge(j) },
				"reject":          func() { reject(j) },
				"close":           j.Abandon,
				"hang":            func() { advanceTime(hold + 2*time.Second) },
				"next job":        func() { acknowledge(s.getsWithID("a", "next")) },
			}

			for step := range strings.SplitSeq(story, ", ") {
				steps[step]()
			}

			assert.Equal(t, want, all.withErrors())
		})
	}
}

// singleLeasePool is a pool that gives its first lease to all jobs, and keeps it.
type singleLeasePool struct {
	jobs.Pool
	fence.Handle
}

func (p *singleLeasePool) Acquire(ctx context.Context, r fence.PoolRequest) (_ fence.Handle, err error) {
	if p.Handle == nil {
		p.Handle, err = p.Pool.Acquire(ctx, r)
	}
	return p, err
}

func (*singleLeasePool) Release(fence.Linger) {}

func TestErrorUnderASharedLeaseBlamesNoHealthyJob(t *testing.T) {
	for name, c := range map[string]struct {
		ids  []string
		end  func(jobs.Job)
		want string
	}{
		"with an id":               {[]string{"failing"}, acknowledge, "acknowledged healthy; raised failing boom"},
		"acknowledged without one": {[]string{""}, acknowledge, "acknowledged healthy; acknowledged failing"},
		"rejected without one":     {[]string{""}, reject, "acknowledged healthy; rejected failing boom"},
		"two errors without one":   {[]string{"", ""}, reject, "acknowledged healthy; rejected failing"},
	} {
		runScripted(t, name, byIdentity, func(t *testing.T, s *scriptedSidecar) {
			s.opts.Pool = &singleLeasePool{Pool: s.opts.Pool}
			all := s.keepsRecords()
			gets := func(id string) jobs.Job {
				j := s.addWith("a", func(r *jobs.Request) {
					r.Decision.OnePerKey = false
					r.MessageID = id
				})
				s.timeToLease(j)
				return j
			}
			healthy := gets("healthy")
			failing := gets("failing")
			require.Equal(t, healthy.Ref(), failing.Ref())

			for _, id := range c.ids {
				s.reportError(failing.Ref().LeaseID, id, "boom")
			}
			acknowledge(healthy)
			c.end(failing)

			assert.Equal(t, c.want, all.withErrors())
		})
	}
}

// ownLeases is a pool whose leases the worker has acquired itself.
type ownLeases struct{ jobs.Pool }

func (ownLeases) EndsOnJobTimeout(string) bool { return false }

func TestErrorOfATimerUnderTheWorkersOwnLeaseBlamesNoHealthyJob(t *testing.T) {
	runScripted(t, "during the job and after it", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		s.opts.Pool = ownLeases{s.opts.Pool}
		all := s.keepsRecords()
		j := s.getsWithID("a", "healthy")

		s.reportError(j.Ref().LeaseID, "", "boom")
		acknowledge(j)
		s.reportError(j.Ref().LeaseID, "", "boom")

		assert.Equal(t, "acknowledged healthy", all.withErrors())
	})
}

func TestErrorOfAJobWithoutALeaseIsFoundByItsID(t *testing.T) {
	runScripted(t, "before and after the end", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		all := s.keepsRecords()
		gets := func(id string) func(bool) {
			answer := func() jobs.Outcome { return jobs.Acknowledged }
			return s.table.AddUnleased(jobs.UnleasedJob{MessageID: id, Reason: policy.NoWhenMatches, Answer: answer})
		}
		endFirst := gets("first")
		endSecond := gets("second")

		s.reportError("", "first", "early")
		endFirst(true)
		endSecond(true)
		s.reportError("", "second", "late")

		assert.Equal(t, "raised first early; acknowledged second; raised second late (amends)", all.withErrors())
	})
}

// playAttempts plays the steps of a job without a lease whose attempts overlap.
func (s *scriptedSidecar) playAttempts(story string) *records {
	all := s.keepsRecords()
	var ends []func(bool)
	answer := func() jobs.Outcome { return jobs.Acknowledged }
	steps := map[string]func(){
		"deliver": func() {
			ends = append(ends, s.table.AddUnleased(jobs.UnleasedJob{MessageID: "j", Reason: policy.NoWhenMatches, Answer: answer}))
		},
		"ack":      func() { ends[0](true); ends = ends[1:] },
		"ack last": func() { ends[len(ends)-1](true); ends = ends[:len(ends)-1] },
		"retry":    func() { s.reportRetry("", "j") },
		"error":    func() { s.reportError("", "j", "boom") },
	}
	for step := range strings.SplitSeq(story, ", ") {
		steps[step]()
	}
	return all
}

func TestRetryMessageThatOvertakesTheReportKeepsItsOwnError(t *testing.T) {
	for story, want := range map[string]string{
		"deliver, deliver, retry, error, ack, ack": "retried j down; raised j boom",
		"deliver, ack, deliver, retry, ack, error": "acknowledged j; retried j down (amends); acknowledged j; raised j boom (amends)",
		"deliver, retry, ack, deliver, retry, ack": "retried j down; retried j down",
		// An earlier job with the same ID has succeeded.
		"deliver, ack, deliver, error, ack, deliver, retry, ack": "acknowledged j; raised j boom; retried j down",
	} {
		runScripted(t, story, byIdentity, func(t *testing.T, s *scriptedSidecar) {
			assert.Equal(t, want, s.playAttempts(story).withErrors())
		})
	}
}

func TestRetryAndFinalErrorAreBothRecordedInAnyOrder(t *testing.T) {
	var play func(story string, rest []string)
	play = func(story string, rest []string) {
		for i, step := range rest {
			play(story+", "+step, slices.Concat(rest[:i], rest[i+1:]))
		}
		if len(rest) > 0 {
			return
		}
		runScripted(t, story, byIdentity, func(t *testing.T, s *scriptedSidecar) {
			got := s.playAttempts(story).withErrors()

			assert.Equal(t, 1, strings.Count(got, "retried j down"), got)
			assert.Equal(t, 1, strings.Count(got, "raised j boom"), got)
		})
	}
	play("deliver, deliver", []string{"ack", "ack last", "retry", "error"})
}

func TestOnlyTheLatestAttemptsAreRemembered(t *testing.T) {
	runScripted(t, "one run too many", byIdentity, func(t *testing.T, s *scriptedSidecar) {
		all := s.keepsRecords()
		for n := range jobs.MaxEndedAttempts + 1 {
			answer := func() jobs.Outcome { return jobs.Acknowledged }
			s.table.AddUnleased(jobs.UnleasedJob{MessageID: fmt.Sprint(n), Reason: policy.NoWhenMatches, Answer: answer})(true)
		}
		*all = nil

		s.reportError("", "0", "forgotten")
		s.reportError("", "1", "boom")

		assert.Equal(t, "raised 1 boom (amends)", all.withErrors())
	})
}
