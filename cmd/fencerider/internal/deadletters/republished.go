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

// attributeByTopology assigns letters to the job queue if the queue in which they expired leads only
// there. If that queue cannot lead there, its letters are certain to be foreign.
func (s Scan) attributeByTopology(ctx context.Context, messages []Message) {
	receivers := map[string][]string{}
	for i := range messages {
		msg := &messages[i]
		if !msg.mayBeRepublished {
			continue
		}
		next, isKnown := receivers[msg.DiedIn]
		if !isKnown && len(receivers) < maxDelayQueues {
			// Without an answer, as for a delay queue that has been deleted, the letter stays in doubt.
			next, _ = s.Source.deadLetterDestinations(ctx, msg.DiedIn)
			receivers[msg.DiedIn] = next
		}
		if slices.Equal(next, []string{s.Queue}) {
			s.attribute(msg)
		} else if len(next) > 0 && !slices.Contains(next, s.Queue) {
			msg.mayBeRepublished = false
		}
	}
}

// attributeByJournal assigns a letter to the job queue if a job with its ID has failed there since it
// expired. A message that expired straight into the dead-letter queue has no later attempt.
func (s Queues) attributeByJournal(l *Message, index failedAttempts) {
	attempts := index.rows[index.idOf(Message{MessageID: l.MessageID}, s.Queue)]
	if l.mayBeRepublished && slices.ContainsFunc(attempts, func(r journal.Row) bool { return r.At >= l.DiedAt }) {
		s.attribute(l)
	}
}

// attribute makes a letter that of a job which has run in the job queue. Its digest was computed for
// the delay queue, so it is dropped.
func (s Queues) attribute(l *Message) {
	l.DiedIn = s.Queue
	l.Digest, l.otherDigest = "", ""
	l.mayBeRepublished, l.expiredOrOverflowed, l.diedOnce = false, false, false
}

func anyMayBeRepublished(messages []Message) bool {
	return slices.ContainsFunc(messages, func(msg Message) bool { return msg.mayBeRepublished })
}
