package deadletters

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/starintel/fencerider/cmd/fencerider/internal/setup/rabbitmq"
	shipped "github.com/starintel/fencerider/deploy/rabbitmq"
	"github.com/starintel/fencerider/proxy/why"
)

// caller is the name with which the program begins an error.
const caller = "fencerider dead-letters"

// Inside counts and resends in the broker's own process, which needs no login. It calls internal functions of RabbitMQ.
type Inside struct {
	Control rabbitmq.Control
	VHost   string
	Out     io.Writer
}

// Count prints how many dead letters each queue has.
func (in Inside) Count(ctx context.Context, queues []string) error {
	return in.run(ctx, "count", queues)
}

// Resend moves the dead letters back to their queues, one by one.
func (in Inside) Resend(ctx context.Context, queues []string) error {
	return in.run(ctx, "resend", queues)
}

// erlangBinary writes a text as numbers, so that no name needs quoting.
func erlangBinary(text string) string {
	return strings.NewReplacer("[", "<<", "]", ">>", " ", ",").Replace(fmt.Sprintf("%d", []byte(text)))
}

// run has no time limit of its own, since each step of the program has one.
func (in Inside) run(ctx context.Context, command string, queues []string) error {
	names := make([]string, len(queues))
	for i, queue := range queues {
		names[i] = erlangBinary(queue)
	}
	given := fmt.Sprintf("Caller = %q, ShowsProgress = true, Command = %s, VHost = %s, Queues = [%s],\n",
		caller, command, erlangBinary(in.VHost), strings.Join(names, ","))
	cmd := in.Control.Command(ctx, "eval", given+shipped.DeadLetters)
	output, err := cmd.StdoutPipe()
	if err != nil || cmd.Start() != nil {
		return errNoControl
	}
	// The last line is the program's value.
	failure := errNoControl
	for lines := bufio.NewScanner(output); lines.Scan(); {
		line := why.Printable(lines.Text())
		if cause, isError := strings.CutPrefix(line, caller+": "); isError {
			failure = errors.New(cause)
		} else if line == "ok" {
			failure = nil
		} else if line != "failed" {
			fmt.Fprintln(in.Out, line)
		}
	}
	_ = output.Close() // a line that was too long has ended the reading
	if cmd.Wait() != nil && failure == nil {
		return errNoControl
	}
	return failure
}

var errNoControl = fmt.Errorf("%w. Without it, name an operator with --rabbitmq-user", rabbitmq.ErrNoControl)
