package cli

import (
	"cmp"
	"fmt"
	"net/url"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/starintel/fencerider/cmd/fencerider/internal/deadletters"
	"github.com/starintel/fencerider/cmd/fencerider/internal/setup/rabbitmq"
	"github.com/starintel/fencerider/cmd/fencerider/internal/usage"
	"github.com/starintel/fencerider/config"
)

// brokerAccess is the level of access to RabbitMQ that a `dead-letters` subcommand needs.
type brokerAccess uint8

const (
	// accessCount is for counting messages, which needs either AMQP credentials or rabbitmqctl.
	accessCount brokerAccess = iota
	// accessResendAll is for resending all messages, which needs an AMQP connection.
	accessResendAll
	// accessScan is for reading individual messages. It needs an AMQP connection, and the queue's
	// configuration from either the management API or rabbitmqctl.
	accessScan
)

// deadLetterFunc does the work of a `dead-letters` subcommand. It is called once the dead-letter
// queue of each job queue has been determined.
type deadLetterFunc func(deadletters.Broker, []deadletters.Queues) error

// withBroker sets up access to RabbitMQ as the flags specify, finds the dead-letter queue of each
// named job queue, and calls work.
func (f *deadLetterFlags) withBroker(cmd *cobra.Command, names []string, need brokerAccess, work deadLetterFunc) error {
	admin, vhost, done, err := f.broker(cmd)
	if err != nil {
		return err
	}
	defer done()
	all := make([]deadletters.Queues, len(names))
	for i, name := range names {
		all[i] = deadletters.Queues{VHost: vhost, Queue: name, DeadQueue: f.selection.deadQueue}
	}
	b := deadletters.Broker{
		Facts:          admin.Admin.Facts(vhost, routesOf(all)...),
		ErrOtherBroker: fmt.Errorf("rabbitmqctl and %sAMQP_URL point to different RabbitMQ brokers", config.Prefix),
		Printer:        deadletters.Printer{Out: cmd.OutOrStdout(), Progress: cmd.ErrOrStderr()},
		Now:            time.Now,
	}
	if f.resends(cmd) {
		b.Facts.ExpectResend()
	}

	switch backend := admin.Admin.(type) {
	case rabbitmq.Management:
		api := backend.Address
		b.ErrOtherBroker = fmt.Errorf("%s must be the root URL of the management API of the same "+
			"broker as %sURL", api.Setting, api.Prefix)
		b.Login, err = f.loginAs(cmd, backend.API.URL.User)
	case rabbitmq.Ctl:
		if f.user == "" && need != accessCount {
			return f.withTemporaryUser(cmd, backend, b, all, work)
		}
		if f.user == "" {
			break
		}
		// With --rabbitmq-user but no --rabbitmqctl flag, avoid rabbitmqctl unless a scan needs it.
		// A script may run in an environment where RABBITMQCTL is set but doesn't work.
		if need != accessScan && f.rabbitmqctl == "" {
			b.Facts = nil
		}
		b.Login, err = f.loginAs(cmd, url.User(f.user))
	}
	if err == nil {
		err = b.FindDeadQueues(cmd.Context(), all)
	}
	if err != nil {
		return err
	}
	if need != accessCount {
		markUninterruptible() // After a signal, finish the current batch and requeue the remaining messages.
	}
	return work(b, all)
}

// withTemporaryUser creates a temporary RabbitMQ user with rabbitmqctl, calls work as that user,
// and then deletes the user.
func (f *deadLetterFlags) withTemporaryUser(
	cmd *cobra.Command, control rabbitmq.Ctl, b deadletters.Broker, all []deadletters.Queues, work deadLetterFunc,
) (err error) {
	ctx := cmd.Context()
	// If no broker is configured, use the broker of a running `fencerider dev`, as cancel does.
	// Never fall back to localhost:5672, because a sidecar listens there and may replace the
	// caller's credentials with its own.
	settings := brokerFlags{}
	if settings.environ, err = withDevRun(ctx, "cancel", f.environ); err != nil {
		return err
	}
	b.Login, err = settings.address("dead-letters " + cmd.Name() + " needs an AMQP connection, even when it uses rabbitmqctl. " +
		"Set " + config.Prefix + "AMQP_URL to the address of RabbitMQ itself (not a sidecar), such as amqp://HOST:5672; " +
		"no password is needed. Alternatively, load the sidecar's settings with --env-file")
	if err != nil {
		return err
	}
	markUninterruptible() // The temporary user must be deleted even after a signal.
	create := control.CreateScanUser
	if f.resends(cmd) {
		create = control.CreateUser
	}
	user, facts, err := create(ctx, all[0].VHost, routesOf(all)...)
	if err != nil {
		return err
	}
	defer func() {
		if failure := user.Delete(ctx); failure != nil {
			printf(cmd.ErrOrStderr(), "fencerider: warning: %v\n", failure)
		}
	}()
	b.Facts = facts
	b.Login.IsTemporary = true
	b.Login.Broker.URI.Vhost = all[0].VHost
	b.Login.Broker.URI.Username, b.Login.Broker.URI.Password = user.Name, user.Password
	if err := b.FindDeadQueues(ctx, all); err != nil {
		return err
	}
	if err := user.Permit(ctx, routesOf(all)...); err != nil {
		return err
	}
	return work(b, all)
}

// resends reports whether the command publishes jobs, and so needs the bindings of the job queues.
func (f *deadLetterFlags) resends(cmd *cobra.Command) bool {
	return cmd.Name() == "resend" && !f.dryRun
}

func routesOf(all []deadletters.Queues) (routes []rabbitmq.QueuePair) {
	for _, q := range all {
		routes = append(routes, rabbitmq.QueuePair{Queue: q.Queue, Dead: q.DeadQueue})
	}
	return routes
}

// checkUserCanScan returns an error if --rabbitmq-user is given without rabbitmqctl. A scan must
// first read the queue's delivery limit, which isn't available over AMQP.
func (f *deadLetterFlags) checkUserCanScan() error {
	if f.user == "" || strings.TrimSpace(cmp.Or(f.rabbitmqctl, config.Lookup(f.environ, "RABBITMQCTL"))) != "" {
		return nil
	}
	return usage.Errorf("scanning can delete messages that reach the queue's delivery limit, "+
		"and --rabbitmq-user alone cannot check that limit; add --rabbitmqctl rabbitmqctl, or use --%s instead", managementFlag)
}
