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

// cancelDeadLetter implements the parts of `fencerider cancel` that concern the dead-letter queue:
// checking that it exists, and suggesting `dead-letters` commands.
type cancelDeadLetter struct {
	cmd   *cobra.Command
	flags *brokerFlags
	// deadQueue is the custom dead-letter queue given with --dead-queue, or empty.
	deadQueue string
}

// checkDeadLetterQueue returns an error unless RabbitMQ would move a job rejected from queue to a
// dead-letter queue. reported is the virtual host that the job's sidecar reported, or empty if it
// reported none.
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
		return fmt.Errorf("%w. The job's sidecar does not report its virtual host; set the VHOST environment variable to specify it", err)
	case errors.Is(err, rabbitmq.ErrDeadLettersNotConfigured) && l.deadQueue == "":
		return fmt.Errorf("%w; run `%s`", err, l.withBrokerFlags(vhost, "fencerider dead-letters keep "+display.ShellWord(queue)))
	}
	return l.flags.withPasswordAdvice(err)
}

// withBrokerFlags adds the RabbitMQ access flags of this `cancel` command to a suggested
// `dead-letters` command line. It also adds the prefix VHOST=... to select the job's virtual host.
// The prefix is omitted only if the settings and the environment both select that virtual host
// already. The environment alone isn't enough, because VHOST may have been set for this one
// invocation.
func (l cancelDeadLetter) withBrokerFlags(reported, command string) string {
	for _, name := range []string{deadQueueFlag, "rabbitmqctl", managementFlag, "rabbitmq-password-file"} {
		if value := l.cmd.Flag(name).Value.String(); value != "" {
			command += " --" + name + " " + display.ShellWord(value)
		}
	}
	ofSettings, _ := l.flags.vhostOfSettings() // These settings were already loaded without error.
	ofShell := cmp.Or(config.Lookup(l.flags.environ, "VHOST"), ofSettings)
	if vhost := cmp.Or(reported, ofShell); vhost != ofSettings || vhost != ofShell {
		return "VHOST=" + display.ShellWord(vhost) + " " + command
	}
	return command
}
