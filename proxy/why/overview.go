package why

import (
	"cmp"
	"context"
	"fmt"
	"sync"

	"github.com/starintel/fencerider/proxy/crashloop"
	"github.com/starintel/fencerider/proxy/display"
	"github.com/starintel/fencerider/proxy/journal"
	"github.com/starintel/fencerider/proxy/roster"
)

// InterruptedHeading is the heading for a list of jobs that seem to crash their workers, as found
// by package crashloop.
const InterruptedHeading = "jobs that may be crashing their workers, because the channel closes during every attempt " +
	"(run `fencerider why KEY` for advice)"

// Overview is the result of `fencerider sidecars`.
type Overview struct {
	roster.List
	Crashes
	Backlogs []Backlog `json:"job_queues,omitempty"`
}

// Crashes lists the jobs whose attempts are repeatedly interrupted by a closed channel, which
// suggests that they crash their workers. The list comes from the failure journal, because such a
// job may leave no sidecar running to report it.
type Crashes struct {
	// Interrupted lists the most recently interrupted jobs. MoreInterrupted is the number of jobs
	// omitted from the list.
	Interrupted     []journal.Row `json:"interrupted_jobs,omitempty"`
	MoreInterrupted int           `json:"more_interrupted_jobs,omitempty"`
	// JournalUnread is set if the failure journal could not be read.
	JournalUnread bool `json:"journal_unread,omitempty"`
}

// HasKeylessCrash reports whether any job in c.Interrupted has no key.
func (c Crashes) HasKeylessCrash() bool { return crashloop.AnyKeyless(c.Interrupted) }

// Overview lists the requester's running sidecars, the backlog of each job queue, and the jobs that
// keep crashing their workers. Don't call it periodically, because counting messages has side
// effects in RabbitMQ; see [Broker.CountReady].
func (e *Explainer) Overview(ctx context.Context) (Overview, error) {
	list, err := e.Sidecars(ctx)
	if err != nil {
		return Overview{}, err
	}
	o := Overview{List: list}
	var reads sync.WaitGroup
	reads.Go(func() { o.Crashes = e.crashes(ctx) })
	reads.Go(func() { o.Backlogs = e.backlogs(ctx, list.Sidecars) })
	reads.Wait()
	return o, nil
}

func (e *Explainer) crashes(ctx context.Context) Crashes {
	ctx, cancel := context.WithTimeout(ctx, journalTimeout)
	defer cancel()
	all, err := crashloop.Find(ctx, e.Journal, e.CanSee, nil)
	first := all[:min(len(all), maxFleetFailing)]
	return Crashes{Interrupted: first, MoreInterrupted: len(all) - len(first), JournalUnread: err != nil}
}

// interruptedJobs prints the jobs that seem to keep crashing their workers.
func (t table) interruptedJobs(c Crashes) {
	t.heading(InterruptedHeading, len(c.Interrupted))
	for _, r := range c.Interrupted {
		latest := fmt.Sprintf("%d attempts, last interrupted at %s on %s", r.Times, r.At, Who{Host: r.Host, PID: r.PID})
		t.row("  "+cmp.Or(r.Lock.TargetID, "no key"), r.Job(), latest)
	}
	if c.MoreInterrupted > 0 {
		t.row("  and " + display.Count(c.MoreInterrupted, "more job", "more jobs"))
	}
	if c.HasKeylessCrash() {
		t.row("  " + crashloop.KeylessAdvice)
	}
}
