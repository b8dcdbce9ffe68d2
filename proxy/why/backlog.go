package why

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/proxy/condition"
	"github.com/starintel/fencerider/proxy/display"
	"github.com/starintel/fencerider/proxy/roster"
)

const (
	// readyTimeout is the total time allowed for fetching all ready message counts from RabbitMQ.
	readyTimeout = 4 * time.Second
	// maxBrokerConnections limits how many virtual hosts are queried concurrently. Each needs its
	// own RabbitMQ connection.
	maxBrokerConnections = 4
)

// problemNoBroker is the [ReadyCount.Problem] if RabbitMQ could not be asked for a count at all.
const problemNoBroker = "FENCERIDER_AMQP_URL is not set"

// Backlog counts the unfinished jobs of one queue: those ready in RabbitMQ, waiting in sidecars and
// at workers. The three counts don't overlap, except that the sidecars' reports can be a few
// seconds older than RabbitMQ's count.
type Backlog struct {
	Queue string `json:"queue"`
	// VHost is the queue's virtual host.
	VHost string `json:"vhost,omitempty"`
	ReadyCount
	Waiting   int `json:"waiting_in_sidecars"`
	AtWorkers int `json:"at_workers"`
	// Delayed counts the further jobs that wait in sidecars for their countdown or ETA.
	Delayed int `json:"delayed"`
	// DeadLettered is the number of ready messages in QUEUE.dead. If it is nil although Ready is
	// known, DeadLetteredProblem explains why.
	DeadLettered        *int   `json:"dead_lettered"`
	DeadLetteredProblem string `json:"dead_lettered_problem,omitempty"`
}

// backlogs returns the backlog of every job queue that a sidecar reports or the policy lists,
// sorted by queue name.
func (e *Explainer) backlogs(ctx context.Context, sidecars []roster.Sidecar) []Backlog {
	byQueue := map[jobs.QueueID]Backlog{}
	add := func(q roster.Queue) {
		id := jobs.QueueID{VHost: q.VHost, Name: q.Name}
		sum := byQueue[id]
		byQueue[id] = Backlog{
			Queue: q.Name, VHost: q.VHost, Waiting: sum.Waiting + q.Waiting, AtWorkers: sum.AtWorkers + q.AtWorker, Delayed: sum.Delayed + q.Delayed,
		}
	}
	// located is the set of queue names whose virtual host is known.
	located := map[string]bool{}
	for _, s := range sidecars {
		for _, q := range s.Queues {
			add(q)
			located[q.Name] = true
		}
	}
	// Add the queues listed in the policy too. If all workers of a queue are down, no sidecar
	// reports the queue, yet that is when its backlog matters most.
	if p := e.Policy(); e.Broker != nil {
		for _, name := range p.Names().Queues {
			if p.OnDelivery(name) && !located[name] {
				add(roster.Queue{Name: name, VHost: e.Broker.VHost})
				located[name] = true
			}
		}
	}
	all := slices.SortedFunc(maps.Values(byQueue), func(a, b Backlog) int {
		return cmp.Or(cmp.Compare(a.Queue, b.Queue), cmp.Compare(a.VHost, b.VHost))
	})
	e.countReady(ctx, all)
	return all
}

// countReady fetches each backlog's counts of ready and dead-lettered messages from RabbitMQ, using
// one connection per virtual host.
func (e *Explainer) countReady(ctx context.Context, all []Backlog) {
	byVHost := map[string][]*Backlog{}
	for i := range all {
		if b := &all[i]; e.Broker == nil {
			b.Problem = problemNoBroker
		} else {
			byVHost[b.VHost] = append(byVHost[b.VHost], b)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, readyTimeout)
	defer cancel()
	var group errgroup.Group
	group.SetLimit(maxBrokerConnections)
	for vhost, backlogs := range byVHost {
		group.Go(func() error {
			// Ask for the job queues first, in case the time runs out.
			n := len(backlogs)
			names := make([]string, 2*n)
			for i, b := range backlogs {
				names[i], names[n+i] = b.Queue, e.Broker.DeadQueue(b.Queue)
			}
			counts := e.Broker.CountReady(ctx, vhost, names)
			for i, b := range backlogs {
				b.ReadyCount, b.DeadLettered = counts[i], counts[n+i].Ready
				if b.Ready != nil && b.DeadLettered == nil {
					b.DeadLetteredProblem = names[n+i] + ": " + counts[n+i].Problem
				}
			}
			return nil
		})
	}
	_ = group.Wait() // Errors are reported per queue, in ReadyCount.Problem.
}

// backlogNotes returns a note for each reason why the backlog counts may be too low.
func backlogNotes(sidecars []roster.Sidecar) (notes []string) {
	var omitted, observing int
	for _, s := range sidecars {
		omitted += s.OmittedQueues
		if s.State == condition.StateObserving {
			observing++
		}
	}
	for _, gap := range []struct {
		n         int
		one, many string
	}{
		{omitted, "queue omitted from a truncated sidecar report", "queues omitted from truncated sidecar reports"},
		{observing, "sidecar in observe mode", "sidecars in observe mode"},
	} {
		if gap.n > 0 {
			notes = append(notes, "The counts of waiting jobs and jobs at workers are incomplete for "+display.Count(gap.n, gap.one, gap.many)+".")
		}
	}
	return notes
}

// backlogs prints the backlog of each job queue as a table.
func (t table) backlogs(all []Backlog) {
	if len(all) == 0 {
		return
	}
	t.row()
	t.row("QUEUE", "VHOST", "READY IN RABBITMQ", "WAITING IN SIDECARS", "AT WORKERS", "DEAD-LETTERED")
	var problems []string
	for _, b := range all {
		ready := "unknown"
		if b.Ready != nil {
			ready = strconv.Itoa(*b.Ready)
		} else {
			problems = append(problems, "The number of ready messages in queue "+b.Queue+" is unknown: "+b.Problem+".")
		}
		waiting := strconv.Itoa(b.Waiting)
		if b.Delayed > 0 {
			waiting += " (and " + strconv.Itoa(b.Delayed) + " not yet due)"
		}
		dead := "unknown"
		if b.DeadLettered != nil {
			dead = strconv.Itoa(*b.DeadLettered)
		} else if b.DeadLetteredProblem != "" {
			problems = append(problems, "Dead-lettered messages weren't counted in "+b.DeadLetteredProblem+
				". Run `fencerider dead-letters count "+display.ShellWord(b.Queue)+"`.")
		}
		t.row(b.Queue, b.VHost, ready, waiting, strconv.Itoa(b.AtWorkers), dead)
	}
	for _, problem := range problems {
		t.row(problem)
	}
}
