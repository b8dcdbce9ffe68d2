package jobs_test

import "testing"

func TestStaleAttemptBlocksOtherKeysAfterAKeylessWrite(t *testing.T) {
	const lastAlternative = `identity: {target_id: ["{doc.target}", "{in_hand}"]}`
	run(t, "after the loss", lastAlternative, func(s *sidecar) {
		s.deliver("a").Abandon()
		s.grantElsewhere("a")
		b := s.deliver("b")
		s.want(!s.accepts("", "", false), "a write that may be the stale attempt's is refused")
		b.Complete()
		s.requireBlocked("b")
	})
	run(t, "before the loss", lastAlternative, func(s *sidecar) {
		a := s.deliver("a")
		s.want(s.accepts("", "", false), "the job writes")
		a.Abandon()
		s.requireBlocked("b")
	})
}
