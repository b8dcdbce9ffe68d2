package deadletters

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/starintel/fencerider/proxy/journal"
)

// Verb is what a scan does with the chosen letters.
type Verb string

// The verbs.
const (
	list   Verb = "list"
	Resend Verb = "resend"
	Drop   Verb = "drop"
)

// outcome says what has become of a letter.
func (v Verb) outcome() string {
	if v == Drop {
		return "deleted"
	}
	return "sent again"
}

// Source gives a [Scan] access to the messages. [Broker] implements it.
type Source interface {
	scan(ctx context.Context, q Queues, t scanTask) error
	// deadLetterDestinations returns the queues to which a queue may dead-letter its messages.
	deadLetterDestinations(ctx context.Context, queue string) ([]string, error)
}

// scanTask is the work of a [Source]: it reads all letters, and resends or drops the chosen ones.
type scanTask struct {
	verb Verb
	// choose gets all letters in their order, and returns some of them in that order.
	choose func(all []Message) ([]Message, error)
	// onApplied gets letters that have left their queue.
	onApplied func([]Message)
}

// Scan lists, resends and deletes some of the dead letters of a queue.
type Scan struct {
	Queues
	Source  Source
	Printer Printer
	// Failures returns the rows of the journal, the newest first.
	Failures func(context.Context) ([]journal.Row, error)
	// Record gets the letters that were sent again or deleted, before they are printed.
	Record func(Verb, []Message)
	// DryRun makes the methods print their changes, and make none.
	DryRun bool
}

func (s Scan) printProgress(lines []string) {
	for _, line := range lines {
		s.Printer.progress(s.Queues, "%s", line)
	}
}

var errNoJournal = errors.New("--error needs the journal: `fencerider failures` gets no answer here, and says why")

// List returns the letters that fit a filter. For the zero filter it returns all letters, also those of other queues.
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
		fmt.Fprintln(s.Printer.Progress, "The list has no keys and failures: `fencerider failures` gets no answer here, and says why.")
	}
	if listing.isFiltered {
		found := s.filter(listing.Messages, f)
		s.printProgress(found.summary())
		listing.Messages = found.matching
	}
	return listing, nil
}

// ApplyToIDs resends or drops one letter for each id. An id is a [Message.Name], a [Message.MessageID] or a [Message.Digest].
// If an id fits no letter, or different ones, nothing changes. The ids must have passed [CheckIDs].
func (s Scan) ApplyToIDs(ctx context.Context, verb Verb, ids []string) error {
	ids = slices.Compact(slices.Sorted(slices.Values(ids)))
	return s.applyToSelected(ctx, verb, func(all []Message) ([]Message, error) {
		s.attributeByTopology(ctx, all)
		return s.selectByID(all, ids)
	})
}

// ResendMatching moves the letters that [Scan.List] shows for a filter back to the queue. The zero
// filter takes all of the queue's own letters. The command fails if it selects nothing, unless the
// filter is zero and every letter is certain to belong to another queue. Its last line says which
// letters stay in doubt.
func (s Scan) ResendMatching(ctx context.Context, f Filter) error {
	var found selection
	err := s.applyToSelected(ctx, Resend, func(all []Message) ([]Message, error) {
		s.attributeByTopology(ctx, all)
		// The journal is read after the letters, so it has the runs that have made them.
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
			return nil, errors.New("no dead letter fits")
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

// unchangedError says why a command has changed no letter.
type unchangedError struct {
	queues Queues
	cause  error
}

func (e unchangedError) Error() string { return e.queues.sprintf("%v; nothing was changed", e.cause) }
func (e unchangedError) Unwrap() error { return e.cause }

// tally is the state of one call of [Scan.applyToSelected].
type tally struct {
	scan         Scan
	verb         Verb
	chosen, done int
	// expiredErrs has an error for each expired task.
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
		const partly = "at least %d of %d were %s; dead-letters list shows the letters that stay"
		err = errors.Join(err, errors.New(s.sprintf(partly, t.done, t.chosen, t.verb.outcome())))
	case err == nil && s.DryRun:
		fmt.Fprintln(s.Printer.Out, "dry run: nothing was changed")
	}
	return errors.Join(append(t.expiredErrs, err)...)
}

// prepare returns the letters that the source is to change.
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
	const cause = "stays, since Celery would discard a task whose expires has passed; let its producer send it again, and drop the letter"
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
			t.scan.Printer.progress(t.scan.Queues, "%s has died in the queue %s", msg.label(), msg.DiedIn)
		}
	}
}
