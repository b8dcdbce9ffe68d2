package jobs_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/fence/policy"
)

// scenario is a worker whose one write for the target a fails. Jobs whose names begin with "keyless" have no lease. The target
// of another job is the first letter of its name.
type scenario struct {
	*sidecar
	// write is the document or message, as its rule decides about it.
	write   jobs.Write
	policy  *policy.Policy
	leased  map[string]jobs.Job
	keyless map[string]func(finished bool)
	// ends has what has come of the failure.
	ends []string
}

// play carries out one step of a story.
func (s *scenario) play(step string) {
	verb, what, _ := strings.Cut(step, " ")
	switch verb {
	case "start":
		s.start(what)
	case "ack":
		s.ack(what)
	case "lose":
		s.ReleaseOnTimeout(s.leased[what].Ref().LeaseID)
		advanceTime(tick)
	case "name":
		s.write.SentLeaseID = s.leased[what].Ref().LeaseID
		s.table.ByID(s.write.SentLeaseID)
	case "omit":
		s.write.SentLeaseID = ""
	case "requeue":
		s.leased[what].RecordRequeue()
		s.leased[what].Complete()
		s.ends = append(s.ends, what+" runs again")
	case "edit":
		s.write.Key += s.write.Document // only a document is known again with other content
	case "wait":
		pause, err := time.ParseDuration(what)
		require.NoError(s.t, err)
		advanceTime(pause)
	case "fail":
		s.fail(what)
	case "retry":
		s.table.WriteAccepted(func() jobs.AcceptedWrite { return jobs.AcceptedWrite{Key: s.write.Key, Document: s.write.Document} })
		s.ends = append(s.ends, "stored")
	case "stop":
		s.crash()
	default:
		s.t.Fatalf("no step is called %q", step)
	}
}

func (s *scenario) start(name string) {
	if strings.HasPrefix(name, "keyless") {
		s.keyless[name] = s.table.AddUnleased(jobs.UnleasedJob{Queue: "q"})
		return
	}
	s.leased[name] = s.deliver(name[:1])
}

func (s *scenario) ack(name string) {
	if end := s.keyless[name]; end != nil {
		end(true)
		return
	}
	j := s.leased[name]
	j.RecordAck()
	if l, held := s.find(j.Ref().LeaseID); j.NeedsRetry() || !held || l.Err() != nil {
		s.ends = append(s.ends, name+" runs again")
	}
	j.Complete()
}

// fail finds the write's lease as an adapter does, and reports a failure.
func (s *scenario) fail(how string) {
	fault, known := map[string]jobs.Fault{
		"briefly": jobs.Refused, "for good": jobs.Permanent, "as stale": jobs.LeaseRefused, "at the server": jobs.ServerFailed,
	}[how]
	require.True(s.t, known, how)
	w := s.write
	w.Leases = s.table
	w.Decision, _ = fence.ForUnleased(s.table, s.policy, w.Decision, nil, w.SentLeaseID)
	w.Lease, _ = fence.Choose(s.table, w.Decision, w.SentLeaseID)
	s.table.WriteFailed(w.Failed(fault, how))
}

func TestRefusedWriteEndsInARetryARetryOrOneAlert(t *testing.T) {
	passing, err := policy.Parse([]byte("version: 2\nunleased_writes: pass\ncouch: {unmatched: pass}\n"), policy.ParseOptions{})
	require.NoError(t, err)
	byKey := policy.Decision{Verdict: policy.Fenced, Identity: identity("a")}
	onWrite := policy.Decision{Verdict: policy.Fenced, Identity: identity("a"), OnWrite: true}
	ofHand := policy.Decision{Verdict: policy.AtWorker}

	for _, c := range []struct {
		rule        policy.Decision
		steps, ends string
	}{
		// Jobs with leases.
		{byKey, "start a, start b, fail briefly, ack a, ack b", "a runs again"},
		{byKey, "start a, fail briefly, retry, ack a", "stored"},
		{byKey, "start a, start b, fail for good, fail for good, ack b, ack a", "lost_result"},
		{byKey, "start b, start c, fail as stale, ack b, ack c", "lost_result"},
		{onWrite, "start a, start b, fail briefly, ack a, ack b", "a runs again, b runs again"},
		{ofHand, "start a, fail briefly, ack a", "a runs again"},

		// Stale attempts.
		{byKey, "start b, ack b, start a, name a, requeue a, fail as stale", "a runs again"},
		{byKey, "start a, start b, lose a, fail as stale, ack a, ack b", "a runs again"},
		{byKey, "start a, start keyless, lose a, fail as stale, ack a, ack keyless", "a runs again"},
		{byKey, "start b, ack b, start a, lose a, ack a, wait 1m, fail as stale", "a runs again"},
		{byKey, "start a, lose a, ack a, start a2, ack a2, wait 1m, fail as stale", "a runs again"},
		{ofHand, "start a, lose a, fail as stale, ack a", "a runs again"},

		// Jobs without a lease.
		{onWrite, "start keyless, fail briefly, ack keyless", "lost_result"},
		{onWrite, "start keyless, fail briefly, retry, ack keyless", "stored"},
		{onWrite, "start keyless, start keyless2, fail briefly, ack keyless2, retry, ack keyless", "stored"},
		{onWrite, "start keyless, start keyless2, fail briefly, ack keyless2, fail briefly, ack keyless", "lost_result"},
		{onWrite, "start keyless, start keyless2, fail briefly, ack keyless", "lost_result"},
		{byKey, "start a, start keyless, fail briefly, ack keyless, ack a", "a runs again, lost_result"},
		{byKey, "start keyless, ack keyless, start a, start b, fail briefly, ack a, ack b", "a runs again, b runs again"},
		{byKey, "start a, start b, start keyless, fail at the server, ack a, ack b, ack keyless", "a runs again"},
		{ofHand, "start a, lose a, start keyless, fail as stale, ack keyless, ack a", "a runs again, lost_result"},
		{ofHand, "start a, start keyless, fail briefly, ack keyless, ack a", "a runs again, lost_result"},

		// Writes that name a lease.
		{byKey, "start a, name a, lose a, start a2, omit the name, fail as stale, ack a2, ack a", "a2 runs again, a runs again"},
		{byKey, "start a, name a, lose a, start a2, name a2, omit the name, fail as stale, ack a2, ack a", "a runs again, lost_result"},
		{onWrite, "start a, start b, start keyless, name b, fail briefly, ack a, ack b, ack keyless", "b runs again"},
		{byKey, "start a, start b, name b, fail for good, ack b", "lost_result"},
		{byKey, "start a, start b, name b, lose b, ack b, fail for good, ack a", "b runs again"},
		{byKey, "start a, name a, lose a, start a2, fail as stale, ack a, fail briefly, ack a2", "a runs again"},
		{ofHand, "start a, name a, lose a, start keyless, fail as stale, ack keyless, ack a", "a runs again"},

		// Jobs that are acknowledged before their work.
		{onWrite, "start b, ack b, fail briefly, edit, fail briefly, edit, retry", "stored"},
		{onWrite, "start b, ack b, fail briefly, edit, fail briefly", "lost_result"},
		{byKey, "start a, lose a, ack a, start a2, name a2, ack a2, wait 1m, fail as stale", "a runs again, lost_result"},
		{byKey, "start a, lose a, ack a, wait 31m, start a2, ack a2, wait 1m, fail as stale", "a runs again, lost_result"},
		{byKey, "start a, ack a, fail as stale, fail as stale", "lost_result"},
		{byKey, "start a, ack a, wait 5m, fail as stale", "lost_result"},
		{byKey, "start a, ack a, fail briefly, retry", "stored"},
		{onWrite, "start b, ack b, fail briefly", "lost_result"},
		{onWrite, "start keyless, ack keyless, fail briefly, wait 20s, fail briefly, wait 20s, retry", "stored"},
		{onWrite, "start keyless, ack keyless, fail briefly, fail briefly", "lost_result"},
		{onWrite, "start keyless, ack keyless, wait 5m, fail for good", "lost_result"},
		{onWrite, "start keyless, ack keyless, fail briefly, stop", "lost_result"},
	} {
		for kind, document := range map[string]string{"document": "db/result/", "message": ""} {
			run(t, kind+": "+c.steps, byIdentity, func(plain *sidecar) {
				s := &scenario{sidecar: plain, policy: passing, leased: map[string]jobs.Job{}, keyless: map[string]func(bool){}}
				s.write = jobs.Write{Decision: c.rule, Key: kind, Document: document}

				for step := range strings.SplitSeq(c.steps, ", ") {
					s.play(step)
				}
				advanceTime(time.Minute)
				s.table.Status() // takes the lock that guards the alerts

				assert.Equal(s.t, c.ends, strings.Join(append(s.ends, s.alerts...), ", "))
			})
		}
	}
}
