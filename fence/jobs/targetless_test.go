package jobs_test

import "testing"

func TestLostJobBarsOtherTargetsOnceAWriteNamesNone(t *testing.T) {
	const lastAlternative = `identity: {target_id: ["{doc.target}", "{in_hand}"]}`
	run(t, "after the loss", lastAlternative, func(s *sidecar) {
		s.gets("a").Abandon()
		s.elsewhere("a")
		b := s.gets("b")
		s.want(!s.accepts("", "", false), "a write that may be the lost job's is refused")
		b.Done()
		s.requireBlocked("b")
	})
	run(t, "before the loss", lastAlternative, func(s *sidecar) {
		a := s.gets("a")
		s.want(s.accepts("", "", false), "the job writes")
		a.Abandon()
		s.requireBlocked("b")
	})
}
