package deadletters

import (
	"context"
	"slices"

	"github.com/starintel/fencerider/proxy/journal"
)

// A worker can publish a failed job to the dead-letter queue itself, with the job's original
// headers. If that job had come through a delay queue, its x-death header names only the delay
// queue. It then looks just like a message that expired in an unrelated queue. The functions in
// this file distinguish the two cases.

// maxDelayQueues limits how many possible delay queues one command looks up in RabbitMQ.
const maxDelayQueues = 20

// attributeByTopology uses RabbitMQ's bindings to decide whether a message that expired in another
// queue belongs to the job queue. If the other queue dead-letters only to the job queue, the
// message belongs to the job queue. If the other queue never dead-letters to the job queue, the
// message definitely doesn't.
func (s Scan) attributeByTopology(ctx context.Context, messages []Message) {
	receivers := map[string][]string{}
	for i := range messages {
		msg := &messages[i]
		if !msg.mayBeRepublished {
			continue
		}
		next, isKnown := receivers[msg.DiedIn]
		if !isKnown && len(receivers) < maxDelayQueues {
			// If the lookup fails, for example because the delay queue has been deleted, the
			// message's origin remains undecided.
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

// attributeByJournal uses the failure journal to decide whether a message that expired in another
// queue belongs to the job queue. It does if a job with the same ID failed in the job queue after
// the expiry. A message that expired directly into the dead-letter queue would have no such
// failure.
func (s Queues) attributeByJournal(l *Message, index failedAttempts) {
	attempts := index.rows[index.idOf(Message{MessageID: l.MessageID}, s.Queue)]
	if l.mayBeRepublished && slices.ContainsFunc(attempts, func(r journal.Row) bool { return r.At >= l.DiedAt }) {
		s.attribute(l)
	}
}

// attribute marks a message as a job that has run in the job queue. It clears the message's
// digests, because they were computed with the delay queue's name.
func (s Queues) attribute(l *Message) {
	l.DiedIn = s.Queue
	l.Digest, l.otherDigest = "", ""
	l.mayBeRepublished, l.expiredOrOverflowed, l.deadLetteredOnce = false, false, false
}

func anyMayBeRepublished(messages []Message) bool {
	return slices.ContainsFunc(messages, func(msg Message) bool { return msg.mayBeRepublished })
}
