package deadletters

import (
	"cmp"
	"fmt"
	"io"

	"github.com/starintel/fencerider/cmd/fencerider/internal/setup/rabbitmq"
	"github.com/starintel/fencerider/proxy/display"
)

// Queues names a job queue and its dead-letter queue.
type Queues struct {
	VHost, Queue string
	// DeadQueue is the user's own dead-letter queue, or empty for QUEUE.dead. If it is set, no
	// command takes a message of another job queue.
	DeadQueue string
}

// deadQueue returns the name of the dead-letter queue.
func (s Queues) deadQueue() string { return cmp.Or(s.DeadQueue, rabbitmq.DeadQueue(s.Queue)) }

// lockQueue returns the name of the exclusive queue that keeps other commands out.
func (s Queues) lockQueue() string { return s.deadQueue() + ".lock" }

// sprintf returns a printable line about the job queue.
func (s Queues) sprintf(format string, values ...any) string {
	return display.Printable("queue " + s.Queue + ": " + fmt.Sprintf(format, values...))
}

// Printer writes the output of a command.
type Printer struct {
	// Out gets the results, and Progress all remarks.
	Out, Progress io.Writer
}

func (p Printer) result(q Queues, format string, values ...any) {
	fmt.Fprintln(p.Out, q.sprintf(format, values...))
}

func (p Printer) progress(q Queues, format string, values ...any) {
	fmt.Fprintln(p.Progress, q.sprintf(format, values...))
}
