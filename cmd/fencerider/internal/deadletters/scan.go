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
	scan(ctx context.Context, q Queues, t task) error
	// receivers returns the queues to which a queue may dead-letter its messages.
	receivers(ctx context.Context, queue string) ([]string, error)
}

// task is the work of a [Source]: it reads all letters, and resends or drops the chosen ones.
type task struct {
	verb Verb
	// choose gets all letters in their order, and returns some of them in that order.
	choose func(all []Letter) ([]Letter, error)
	// changed gets letters that have left their queue.
	changed func([]Letter)
}

// Scan lists, resends and deletes some of the dead letters of a queue.
type Scan struct {
	Queues
	Source  Source
	Printer Printer
	// Failures returns the rows of the journal, the newest first.
	Failures func(context.Context) ([]journal.Row, error)
	// Record gets the letters that were sent again or deleted, before they are printed.
	Record func(Verb, []Letter)
	// DryRun makes the methods print their changes, and make none.
	DryRun bool
}

func (s Scan) remarks(lines []string) {
	for _, line := range lines {
		s.Printer.remark(s.Queues, "%s", line)
	}
}

var errNoJournal = errors.New("--error needs the journal: `fencerider failures` gets no answer here, and says why")

// List returns the letters that fit a filter. For the zero filter it returns all letters, also those of other queues.
func (s Scan) List(ctx context.Context, f Filter) (Listing, error) {
	listing := Listing{Queue: s.Queue, Letters: []Letter{}, isFiltered: f != Filter{}}
	note := func(all []Letter) ([]Letter, error) {
		listing.Letters = append(listing.Letters, all...)
		return nil, nil
	}
	if err := s.Source.scan(ctx, s.Queues, task{verb: list, choose: note}); err != nil {
		return Listing{}, err
	}
	if len(listing.Letters) == 0 {
		return listing, nil
	}

	s.claimByTopology(ctx, listing.Letters)
	switch rows, err := s.Failures(ctx); {
	case ctx.Err() != nil:
		return Listing{}, errInterrupted
	case err == nil:
		listing.JournalAnswered = true
		s.addFailures(listing.Letters, rows)
	case f.Error != "":
		return Listing{}, errNoJournal
	default:
		fmt.Fprintln(s.Printer.Progress, "The list has no keys and failures: `fencerider failures` gets no answer here, and says why.")
	}
	if listing.isFiltered {
		found := s.filter(listing.Letters, f)
		s.remarks(found.summary())
		listing.Letters = found.fitting
	}
	return listing, nil
}

// ChangeNamed resends or drops one letter for each id. An id is a [Letter.Name], a [Letter.MessageID] or a [Letter.Digest].
// If an id fits no letter, or different ones, nothing changes. The ids must have passed [CheckIDs].
func (s Scan) ChangeNamed(ctx context.Context, verb Verb, ids []string) error {
	ids = slices.Compact(slices.Sorted(slices.Values(ids)))
	return s.change(ctx, verb, func(all []Letter) ([]Letter, error) {
		s.claimByTopology(ctx, all)
		return s.named(all, ids)
	})
}

// ResendFitting moves the letters that [Scan.List] shows for a filter back to the queue. The zero
// filter takes all of the queue's own letters. The command fails if it selects nothing, unless the
// filter is zero and every letter is certain to belong to another queue. Its last line says which
// letters stay in doubt.
func (s Scan) ResendFitting(ctx context.Context, f Filter) error {
	var found selection
	err := s.change(ctx, Resend, func(all []Letter) ([]Letter, error) {
		s.claimByTopology(ctx, all)
		// The journal is read after the letters, so it has the runs that have made them.
		if f.Error != "" || mayHaveParked(all) {
			rows, err := s.Failures(ctx)
			if err != nil && f.Error != "" {
				return nil, cmp.Or[error](interruption(ctx), errNoJournal)
			}
			s.addFailures(all, rows)
		}
		found = s.filter(all, f)
		s.remarks(found.summary())
		if len(found.fitting) == 0 && (f != Filter{} || found.unattributed+found.doubtful > 0) {
			return nil, errors.New("no dead letter fits")
		}
		return found.fitting, nil
	})
	if err == nil {
		s.remarks(found.leftovers())
		return nil
	}
	for _, line := range found.leftovers() {
		err = errors.Join(err, errors.New(s.sentence("%s", line)))
	}
	return err
}

// unchangedError says why a command has changed no letter.
type unchangedError struct {
	queues Queues
	cause  error
}

func (e unchangedError) Error() string { return e.queues.sentence("%v; nothing was changed", e.cause) }
func (e unchangedError) Unwrap() error { return e.cause }

// tally is the state of one call of [Scan.change].
type tally struct {
	scan         Scan
	verb         Verb
	chosen, done int
	// staying has an error for each expired task.
	staying []error
}

func (s Scan) change(ctx context.Context, verb Verb, pick func(all []Letter) ([]Letter, error)) error {
	t := &tally{scan: s, verb: verb}
	work := task{verb: verb, changed: t.noteChanged}
	work.choose = func(all []Letter) ([]Letter, error) {
		picked, err := pick(all)
		if err != nil {
			return nil, unchangedError{s.Queues, err}
		}
		return t.admit(picked), nil
	}
	err := s.Source.scan(ctx, s.Queues, work)
	switch {
	case t.done < t.chosen:
		const partly = "at least %d of %d were %s; dead-letters list shows the letters that stay"
		err = errors.Join(err, errors.New(s.sentence(partly, t.done, t.chosen, t.verb.outcome())))
	case err == nil && s.DryRun:
		fmt.Fprintln(s.Printer.Out, "dry run: nothing was changed")
	}
	return errors.Join(append(t.staying, err)...)
}

// admit returns the letters that the source is to change.
func (t *tally) admit(picked []Letter) (chosen []Letter) {
	for _, l := range picked {
		if t.verb == Resend && l.IsExpired {
			t.noteExpired(l)
		} else {
			chosen = append(chosen, l)
		}
	}
	t.chosen = len(chosen)
	if t.scan.DryRun {
		t.noteChanged(chosen)
		return nil
	}
	return chosen
}

func (t *tally) noteExpired(l Letter) {
	const cause = "stays, since Celery would discard a task whose expires has passed; let its producer send it again, and drop the letter"
	t.staying = append(t.staying, errors.New(t.scan.sentence("%s: %s", l.label(), cause)))
}

func (t *tally) noteChanged(letters []Letter) {
	t.done += len(letters)
	outcome := t.verb.outcome()
	if t.scan.DryRun {
		outcome = "would be " + outcome
	} else {
		t.scan.Record(t.verb, letters)
	}
	for _, l := range letters {
		t.scan.Printer.result(t.scan.Queues, "%s: %s", l.label(), outcome)
		if t.scan.isForeign(l) {
			t.scan.Printer.remark(t.scan.Queues, "%s has died in the queue %s", l.label(), l.DiedIn)
		}
	}
}
