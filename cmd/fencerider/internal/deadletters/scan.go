package deadletters

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/starintel/fencerider/cmd/fencerider/internal/setup/rabbitmq"
	"github.com/starintel/fencerider/proxy/display"
	"github.com/starintel/fencerider/proxy/journal"
)

// Verb is what a scan does with the chosen letters. scan.erl has the same words.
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

// Way reaches the letters of a [Scan]. It is [Inside] or [Hosted].
type Way interface {
	run(ctx context.Context, s Scan, t task) error
}

// task is the work of a [Way]: it reads all letters, and resends or drops the chosen ones.
type task struct {
	verb Verb
	// ids are set if the operator has named the letters.
	ids []string
	// needsDigests is set if the choice goes by the journal, where only a digest tells the jobs of one id apart.
	needsDigests bool
	// choose gets all letters in their order, and returns some of them in that order.
	choose func(all []Letter) ([]Letter, error)
	// changed gets letters that have left their queue, and expired a task that stays.
	changed func([]Letter)
	expired func(Letter)
}

// Scan lists, resends and deletes some of the dead letters of a queue.
type Scan struct {
	Way          Way
	VHost, Queue string
	// DeadQueue is the user's own queue of dead letters, or empty. If it is set, no id names a letter of another queue of jobs.
	DeadQueue string
	// Failures returns the rows of the journal, the newest first.
	Failures func(context.Context) ([]journal.Row, error)
	// Record gets the letters that were sent again or deleted, before they are printed.
	Record func(Verb, []Letter)
	// DryRun makes the methods print their changes, and make none.
	DryRun bool
	Now    func() time.Time
	// Out gets the changes, and Progress all remarks.
	Out, Progress io.Writer
}

// dead returns the queue that has the letters.
func (s Scan) dead() string { return cmp.Or(s.DeadQueue, rabbitmq.DeadQueue(s.Queue)) }

// sentence returns a printable line about the queue of jobs.
func (s Scan) sentence(format string, values ...any) string {
	return display.Printable("queue " + s.Queue + ": " + fmt.Sprintf(format, values...))
}

func (s Scan) remark(format string, values ...any) {
	fmt.Fprintln(s.Progress, s.sentence(format, values...))
}

func (s Scan) showProgress(read, total int) { s.remark("read %d of %d dead letters", read, total) }

var (
	errInterrupted = errors.New("interrupted")
	errNoJournal   = errors.New("--error needs the journal: `fencerider failures` gets no answer here, and says why")
)

// List returns the letters that fit a filter. For the zero filter it returns all letters, also those of other queues.
func (s Scan) List(ctx context.Context, f Filter) (Listing, error) {
	return s.list(ctx, f, f.Error != "")
}

// list scans once more if only their digests can tell the runs of some letters from those of other jobs.
func (s Scan) list(ctx context.Context, f Filter, needsDigests bool) (Listing, error) {
	listing := Listing{Queue: s.Queue, Letters: []Letter{}, isFiltered: f != Filter{}}
	note := func(all []Letter) ([]Letter, error) {
		listing.Letters = append(listing.Letters, all...)
		return nil, nil
	}
	if err := s.Way.run(ctx, s, task{verb: list, needsDigests: needsDigests, choose: note}); err != nil {
		return Listing{}, err
	}
	if len(listing.Letters) == 0 {
		return listing, nil
	}

	switch rows, err := s.Failures(ctx); {
	case ctx.Err() != nil:
		return Listing{}, errInterrupted
	case err == nil && !needsDigests && s.lacksDigests(listing.Letters, rows):
		return s.list(ctx, f, true)
	case err == nil:
		listing.JournalAnswered = true
		s.addFailures(listing.Letters, rows)
	case f.Error != "":
		return Listing{}, errNoJournal
	default:
		fmt.Fprintln(s.Progress, "The list has no keys and failures: `fencerider failures` gets no answer here, and says why.")
	}
	if listing.isFiltered {
		listing.Letters = s.filter(listing.Letters, f)
	}
	return listing, nil
}

// ChangeNamed resends or drops one letter for each id. An id is a [Letter.Name], a [Letter.MessageID] or a [Letter.Digest].
// If an id fits no letter, or different ones, nothing changes.
func (s Scan) ChangeNamed(ctx context.Context, verb Verb, ids []string) error {
	if err := checkIDs(ids); err != nil {
		return err
	}
	ids = slices.Compact(slices.Sorted(slices.Values(ids)))
	return s.change(ctx, task{verb: verb, ids: ids}, func(all []Letter) ([]Letter, error) { return s.named(all, ids) })
}

// ResendFitting moves the letters that [Scan.List] shows for a filter back to the queue. The zero filter takes all of
// the queue's own letters. Any other filter must fit a letter.
func (s Scan) ResendFitting(ctx context.Context, f Filter) error {
	return s.change(ctx, task{verb: Resend, needsDigests: f.Error != ""}, func(all []Letter) ([]Letter, error) {
		// The journal is read after the letters, so it has the runs that have made them.
		if f.Error != "" {
			rows, err := s.Failures(ctx)
			if err != nil {
				return nil, cmp.Or(interruption(ctx), errNoJournal)
			}
			s.addFailures(all, rows)
		}
		fitting := s.filter(all, f)
		if len(fitting) == 0 && f != (Filter{}) {
			return nil, errors.New("no dead letter fits")
		}
		return fitting, nil
	})
}

// interruption returns an error if ctx has ended.
func interruption(ctx context.Context) error {
	if ctx.Err() != nil {
		return errInterrupted
	}
	return nil
}

// unchangedError says why a command has changed no letter.
type unchangedError struct {
	scan  Scan
	cause error
}

func (e unchangedError) Error() string { return e.scan.sentence("%v; nothing was changed", e.cause) }
func (e unchangedError) Unwrap() error { return e.cause }

// tally is the state of one call of [Scan.change].
type tally struct {
	Scan
	verb         Verb
	chosen, done int
	// staying has an error for each expired task.
	staying []error
}

func (s Scan) change(ctx context.Context, work task, pick func(all []Letter) ([]Letter, error)) error {
	t := &tally{Scan: s, verb: work.verb}
	work.changed = t.noteChanged
	work.expired = t.noteExpired
	work.choose = func(all []Letter) ([]Letter, error) {
		picked, err := pick(all)
		if err != nil {
			return nil, unchangedError{s, err}
		}
		return t.admit(picked), nil
	}
	err := s.Way.run(ctx, s, work)
	switch {
	case t.done < t.chosen:
		const partly = "at least %d of %d were %s; dead-letters list shows the letters that stay"
		err = errors.Join(err, errors.New(s.sentence(partly, t.done, t.chosen, t.verb.outcome())))
	case err == nil && s.DryRun:
		fmt.Fprintln(s.Out, "dry run: nothing was changed")
	}
	return errors.Join(append(t.staying, err)...)
}

// admit returns the letters that the way is to change.
func (t *tally) admit(picked []Letter) (chosen []Letter) {
	for _, l := range picked {
		if t.verb == Resend && l.IsExpired {
			t.noteExpired(l)
		} else {
			chosen = append(chosen, l)
		}
	}
	t.chosen = len(chosen)
	if t.DryRun {
		t.noteChanged(chosen)
		return nil
	}
	return chosen
}

func (t *tally) noteExpired(l Letter) {
	const cause = "stays, since Celery would discard a task whose expires has passed; let its producer send it again, and drop the letter"
	t.staying = append(t.staying, errors.New(t.sentence("%s: %s", l.title(), cause)))
}

func (t *tally) noteChanged(letters []Letter) {
	t.done += len(letters)
	outcome := t.verb.outcome()
	if t.DryRun {
		outcome = "would be " + outcome
	} else {
		t.Record(t.verb, letters)
	}
	for _, l := range letters {
		fmt.Fprintln(t.Out, t.sentence("%s: %s", l.title(), outcome))
		if t.isForeign(l) {
			t.remark("%s has died in the queue %s", l.title(), l.DiedIn)
		}
	}
}
