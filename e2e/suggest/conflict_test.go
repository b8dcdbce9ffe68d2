package suggest

import (
	"fmt"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

// The two jobs of one target that overlap while they are observed.
var (
	overtaken  = job{Number: 91, Target: 9, Day: 1}
	overtaking = job{Number: 93, Target: 9, Day: 1}
)

// hasConflicts reports whether one worker can update a document in two jobs at once.
func (a *application) hasConflicts() bool {
	return (a.consuming == threads || a.consuming == consumers) && a.naming != perJob && !a.silent
}

// runConflict lets a job read its document, and write it after the end of another job of its target. The first write of
// the overtaken job meets a conflict.
func (s *site) runConflict() {
	if !s.hasConflicts() {
		return
	}
	s.send([]job{overtaken})
	require.True(s.t, harness.WaitForSignal(s.hasRead), "the first job reads its document")
	s.run(overtaking)
	close(s.mayWrite)
	s.await(s.withFollowUps([]job{overtaken}))
}

// awaitOvertaking holds the overtaken job between its first read and its write.
func (k *worker) awaitOvertaking(mark string) {
	if mark != fmt.Sprint("job", overtaken.Number) {
		return
	}
	select {
	case k.hasRead <- struct{}{}:
	default:
	}
	select {
	case <-k.mayWrite:
	case <-k.ctx.Done():
	}
}
