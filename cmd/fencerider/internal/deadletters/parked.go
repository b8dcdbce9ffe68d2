package deadletters

import (
	"context"
	"slices"

	"github.com/starintel/fencerider/proxy/journal"
)

// A worker can "park" a job: it publishes the job to the dead-letter queue itself, with its headers.
// If the job came through a delay queue, x-death then names only that queue, just as for a message
// that expired in an unrelated queue. This file tells the two apart.

// maxDelayQueues bounds the queues whose topology one command looks up.
const maxDelayQueues = 20

// claimByTopology assigns letters to the job queue if the queue in which they expired leads only
// there. If that queue cannot lead there, its letters are certain to be foreign.
func (s Scan) claimByTopology(ctx context.Context, letters []Letter) {
	receivers := map[string][]string{}
	for i := range letters {
		l := &letters[i]
		if !l.mayBeParked {
			continue
		}
		next, isKnown := receivers[l.DiedIn]
		if !isKnown && len(receivers) < maxDelayQueues {
			// Without an answer, as for a delay queue that has been deleted, the letter stays in doubt.
			next, _ = s.Source.receivers(ctx, l.DiedIn)
			receivers[l.DiedIn] = next
		}
		if slices.Equal(next, []string{s.Queue}) {
			s.claim(l)
		} else if len(next) > 0 && !slices.Contains(next, s.Queue) {
			l.mayBeParked = false
		}
	}
}

// claimByJournal assigns a letter to the job queue if a job with its ID has failed there since it
// expired. A message that expired straight into the dead-letter queue has no later attempt.
func (s Queues) claimByJournal(l *Letter, runs failedRuns) {
	attempts := runs.rows[runs.idOf(Letter{MessageID: l.MessageID}, s.Queue)]
	if l.mayBeParked && slices.ContainsFunc(attempts, func(r journal.Row) bool { return r.At >= l.DiedAt }) {
		s.claim(l)
	}
}

// claim makes a letter that of a job which has run in the job queue. Its digest was computed for
// the delay queue, so it is dropped.
func (s Queues) claim(l *Letter) {
	l.DiedIn = s.Queue
	l.Digest, l.otherDigest = "", ""
	l.mayBeParked, l.wasRemoved, l.diedOnce = false, false, false
}

func mayHaveParked(letters []Letter) bool {
	return slices.ContainsFunc(letters, func(l Letter) bool { return l.mayBeParked })
}
