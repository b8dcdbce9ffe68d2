package deadletters

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/starintel/fencerider/proxy/journal"
)

// Verb is the operation that a scan applies to the selected messages.
type Verb string

// The operations that a scan supports.
const (
	list   Verb = "list"
	Resend Verb = "resend"
	Drop   Verb = "drop"
)

// outcome returns the past participle that describes the operation in command output.
func (v Verb) outcome() string {
	if v == Drop {
		return "deleted"
	}
	return "resent"
}

// Source gives a [Scan] access to the messages of a dead-letter queue. [Broker] implements it.
type Source interface {
	scan(ctx context.Context, q Queues, t scanTask) error
	// deadLetterDestinations returns the queues that may receive the messages that are
	// dead-lettered from queue.
	deadLetterDestinations(ctx context.Context, queue string) ([]string, error)
}

// scanTask tells a [Source] which messages to select from a dead-letter queue, and whether to
// resend or drop them.
type scanTask struct {
	verb Verb
	// choose receives all messages in queue order, and returns the ones to resend or drop, in the
	// same order.
	choose func(all []Message) ([]Message, error)
	// onApplied is called with each batch of messages that has been removed from the dead-letter
	// queue.
	onApplied func([]Message)
}

// Scan lists, resends or deletes selected dead-lettered messages of one job queue.
type Scan struct {
	Queues
	Source  Source
	Printer Printer
	// Failures returns the rows of the failure journal, newest first.
	Failures func(context.Context) ([]journal.Row, error)
	// Record is called with each batch of messages that was resent or deleted, before the batch is
	// printed.
	Record func(Verb, []Message)
	// DryRun makes the methods print what they would resend or delete, without changing anything.
	DryRun bool
}

func (s Scan) printProgress(lines []string) {
	for _, line := range lines {
		s.Printer.progress(s.Queues, "%s", line)
	}
}

var errNoJournal = errors.New("--error needs the failure journal, which could not be read; run `fencerider failures` to see why")

// List returns the dead-lettered messages that match f. With the zero Filter it returns all
// messages, including those that were dead-lettered from other job queues.
func (s Scan) List(ctx context.Context, f Filter) (Listing, error) {
	listing := Listing{Queue: s.Queue, Messages: []Message{}, isFiltered: f != Filter{}}
	collect := func(all []Message) ([]Message, error) {
		listing.Messages = append(listing.Messages, all...)
		return nil, nil
	}
	if err := s.Source.scan(ctx, s.Queues, scanTask{verb: list, choose: collect}); err != nil {
		return Listing{}, err
	}
	if len(listing.Messages) == 0 {
		return listing, nil
	}

	s.attributeByTopology(ctx, listing.Messages)
	switch rows, err := s.Failures(ctx); {
	case ctx.Err() != nil:
		return Listing{}, errInterrupted
	case err == nil:
		listing.JournalAnswered = true
		s.addFailures(listing.Messages, rows)
	case f.Error != "":
		return Listing{}, errNoJournal
	default:
		fmt.Fprintln(s.Printer.Progress,
			"Keys and failures are not shown because the failure journal could not be read. Run `fencerider failures` to see why.")
	}
	if listing.isFiltered {
		found := s.filter(listing.Messages, f)
		s.printProgress(found.summary())
		listing.Messages = found.matching
	}
	return listing, nil
}

// ApplyToIDs resends or drops one message for each ID, which can be a [Message.Name], a
// [Message.MessageID] or a [Message.Digest]. Nothing is changed if any ID matches no message, or
// matches several messages that aren't identical. The caller must validate ids with [CheckIDs].
func (s Scan) ApplyToIDs(ctx context.Context, verb Verb, ids []string) error {
	ids = slices.Compact(slices.Sorted(slices.Values(ids)))
	return s.applyToSelected(ctx, verb, func(all []Message) ([]Message, error) {
		s.attributeByTopology(ctx, all)
		return s.selectByID(all, ids)
	})
}

// ResendMatching moves the dead-lettered messages that match f back to the job queue. The zero
// Filter matches all messages that belong to that queue.
//
// Selecting nothing is an error, unless f is zero and any messages are known to belong to other
// queues. The output ends with advice about the messages that were skipped for lack of information.
func (s Scan) ResendMatching(ctx context.Context, f Filter) error {
	var found selection
	err := s.applyToSelected(ctx, Resend, func(all []Message) ([]Message, error) {
		s.attributeByTopology(ctx, all)
		// Read the failure journal after the messages, so that it includes the attempts that caused
		// them to be dead-lettered.
		if f.Error != "" || anyMayBeRepublished(all) {
			rows, err := s.Failures(ctx)
			if err != nil && f.Error != "" {
				return nil, cmp.Or[error](interruption(ctx), errNoJournal)
			}
			s.addFailures(all, rows)
		}
		found = s.filter(all, f)
		s.printProgress(found.summary())
		if len(found.matching) == 0 && (f != Filter{} || found.unattributed+found.uncertain > 0) {
			return nil, errors.New("no dead-lettered message matches the selection")
		}
		return found.matching, nil
	})
	if err == nil {
		s.printProgress(found.skippedAdvice())
		return nil
	}
	for _, line := range found.skippedAdvice() {
		err = errors.Join(err, errors.New(s.sprintf("%s", line)))
	}
	return err
}

// unchangedError wraps an error that stopped a command before it resent or deleted any message.
type unchangedError struct {
	queues Queues
	cause  error
}

func (e unchangedError) Error() string { return e.queues.sprintf("%v; nothing was changed", e.cause) }
func (e unchangedError) Unwrap() error { return e.cause }

// tally tracks how many messages one call of [Scan.applyToSelected] has selected and processed.
type tally struct {
	scan         Scan
	verb         Verb
	chosen, done int
	// expiredErrs has one error for each selected Celery task that wasn't resent because it has
	// expired.
	expiredErrs []error
}

func (s Scan) applyToSelected(ctx context.Context, verb Verb, pick func(all []Message) ([]Message, error)) error {
	t := &tally{scan: s, verb: verb}
	work := scanTask{verb: verb, onApplied: t.recordApplied}
	work.choose = func(all []Message) ([]Message, error) {
		picked, err := pick(all)
		if err != nil {
			return nil, unchangedError{s.Queues, err}
		}
		return t.prepare(picked), nil
	}
	err := s.Source.scan(ctx, s.Queues, work)
	switch {
	case t.done < t.chosen:
		const partly = "at least %d of %d messages were %s; run `fencerider dead-letters list` to see which remain"
		err = errors.Join(err, errors.New(s.sprintf(partly, t.done, t.chosen, t.verb.outcome())))
	case err == nil && s.DryRun:
		fmt.Fprintln(s.Printer.Out, "dry run: nothing was changed")
	}
	return errors.Join(append(t.expiredErrs, err)...)
}

// prepare returns the picked messages that the [Source] should resend or drop. A resend skips
// expired Celery tasks. In a dry run, prepare prints the messages and returns none.
func (t *tally) prepare(picked []Message) (chosen []Message) {
	for _, msg := range picked {
		if t.verb == Resend && msg.IsExpired {
			t.recordExpired(msg)
		} else {
			chosen = append(chosen, msg)
		}
	}
	t.chosen = len(chosen)
	if t.scan.DryRun {
		t.recordApplied(chosen)
		return nil
	}
	return chosen
}

func (t *tally) recordExpired(msg Message) {
	const cause = "not resent, because the task has expired and Celery would discard it; have its producer submit a new task, " +
		"then drop this message"
	t.expiredErrs = append(t.expiredErrs, errors.New(t.scan.sprintf("%s: %s", msg.label(), cause)))
}

func (t *tally) recordApplied(messages []Message) {
	t.done += len(messages)
	outcome := t.verb.outcome()
	if t.scan.DryRun {
		outcome = "would be " + outcome
	} else {
		t.scan.Record(t.verb, messages)
	}
	for _, msg := range messages {
		t.scan.Printer.result(t.scan.Queues, "%s: %s", msg.label(), outcome)
		if t.scan.isForeign(msg) {
			t.scan.Printer.progress(t.scan.Queues, "%s was dead-lettered from queue %s", msg.label(), msg.DiedIn)
		}
	}
}
