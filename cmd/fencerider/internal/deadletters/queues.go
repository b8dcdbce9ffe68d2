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
	// DeadQueue is the name of a custom dead-letter queue, or empty for the default, QUEUE.dead.
	// Job queues can share a custom queue, so commands leave its messages alone if they came from
	// another job queue.
	DeadQueue string
}

// deadQueue returns the name of the dead-letter queue.
func (s Queues) deadQueue() string { return cmp.Or(s.DeadQueue, rabbitmq.DeadQueue(s.Queue)) }

// lockQueue returns the name of the exclusive queue that serves as the dead-letter queue's lock.
func (s Queues) lockQueue() string { return s.deadQueue() + ".lock" }

// sprintf formats a line of output with the job queue's name as a prefix, and makes it safe to
// print on a terminal.
func (s Queues) sprintf(format string, values ...any) string {
	return display.Printable("queue " + s.Queue + ": " + fmt.Sprintf(format, values...))
}

// Printer writes the output of a command.
type Printer struct {
	// Out receives the command's results. Progress receives progress reports, notices and warnings.
	Out, Progress io.Writer
}

func (p Printer) result(q Queues, format string, values ...any) {
	fmt.Fprintln(p.Out, q.sprintf(format, values...))
}

func (p Printer) progress(q Queues, format string, values ...any) {
	fmt.Fprintln(p.Progress, q.sprintf(format, values...))
}
