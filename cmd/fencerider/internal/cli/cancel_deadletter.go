package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/starintel/fencerider/cmd/fencerider/internal/setup/rabbitmq"
	"github.com/starintel/fencerider/config"
	"github.com/starintel/fencerider/proxy/display"
)

// cancelDeadLetter is what cancel knows of the dead letter that its job becomes.
type cancelDeadLetter struct {
	cmd   *cobra.Command
	flags *brokerFlags
	// deadQueue is the user's own queue of dead letters, or empty.
	deadQueue string
}

// checkDeadLetterQueue fails unless a rejected job of a queue is kept. reported is the job's virtual host, or empty.
func (l cancelDeadLetter) checkDeadLetterQueue(ctx context.Context, reported, queue string) error {
	broker, assumed, done, err := l.flags.broker(l.cmd)
	if err != nil {
		return err
	}
	defer done()

	vhost := cmp.Or(reported, assumed)
	if l.deadQueue != "" {
		err = broker.Admin.Facts(vhost, rabbitmq.QueuePair{Queue: queue, Dead: l.deadQueue}).CheckDeadLetterRoute(ctx, queue, l.deadQueue)
	} else {
		var checked rabbitmq.DeadQueueChoice
		if checked, err = broker.CheckDeadLetters(ctx, vhost, queue); checked.IsCustom {
			fmt.Fprintln(l.cmd.ErrOrStderr(), checked.Notice())
		}
	}
	switch {
	case errors.Is(err, rabbitmq.ErrNoQueue) && reported == "":
		return fmt.Errorf("%w. The job's sidecar does not report its virtual host, so name that with the variable VHOST", err)
	case errors.Is(err, rabbitmq.ErrDeadLettersNotConfigured) && l.deadQueue == "":
		return fmt.Errorf("%w; run `%s`", err, l.withBrokerFlags(vhost, "fencerider dead-letters keep "+display.ShellWord(queue)))
	}
	return l.flags.withPasswordAdvice(err)
}

// withBrokerFlags gives a command for dead letters the flags with which cancel has reached RabbitMQ. It also sets the job's virtual host,
// unless both the settings and the shell name it: the variable VHOST may have been set for cancel alone.
func (l cancelDeadLetter) withBrokerFlags(reported, command string) string {
	for _, name := range []string{deadQueueFlag, "rabbitmqctl", managementFlag, "rabbitmq-password-file"} {
		if value := l.cmd.Flag(name).Value.String(); value != "" {
			command += " --" + name + " " + display.ShellWord(value)
		}
	}
	ofSettings, _ := l.flags.vhostOfSettings() // cancel has read these settings
	ofShell := cmp.Or(config.Lookup(l.flags.environ, "VHOST"), ofSettings)
	if vhost := cmp.Or(reported, ofShell); vhost != ofSettings || vhost != ofShell {
		return "VHOST=" + display.ShellWord(vhost) + " " + command
	}
	return command
}
