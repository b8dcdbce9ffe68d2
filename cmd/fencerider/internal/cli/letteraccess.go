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

// letterNeed is what a command for dead letters does with the broker.
type letterNeed uint8

const (
	// toCount needs either AMQP credentials or rabbitmqctl.
	toCount letterNeed = iota
	// toResendAll needs AMQP.
	toResendAll
	// toScan needs AMQP, and facts from either the management API or rabbitmqctl.
	toScan
)

// letterWork is the work of a command, once the dead-letter queue of each job queue is known.
type letterWork func(deadletters.Broker, []deadletters.Queues) error

// withBroker connects a command to the broker that its flags name.
func (f *letterFlags) withBroker(cmd *cobra.Command, names []string, need letterNeed, work letterWork) error {
	admin, vhost, done, err := f.broker(cmd)
	if err != nil {
		return err
	}
	defer done()
	all := make([]deadletters.Queues, len(names))
	for i, name := range names {
		all[i] = deadletters.Queues{VHost: vhost, Queue: name, DeadQueue: f.choice.deadQueue}
	}
	b := deadletters.Broker{
		Facts:          admin.Admin.Facts(vhost, routesOf(all)...),
		ErrOtherBroker: fmt.Errorf("rabbitmqctl and %sAMQP_URL lead to different brokers", config.Prefix),
		Printer:        deadletters.Printer{Out: cmd.OutOrStdout(), Progress: cmd.ErrOrStderr()},
		Now:            time.Now,
	}

	switch backend := admin.Admin.(type) {
	case rabbitmq.Management:
		api := backend.Address
		b.ErrOtherBroker = fmt.Errorf("%s does not lead to the root of the management API of the broker in %sURL", api.Setting, api.Prefix)
		b.Login, err = f.loginAs(cmd, backend.API.URL.User)
	case rabbitmq.Control:
		if f.user == "" && need != toCount {
			return f.withTemporaryUser(cmd, backend, b, all, work)
		}
		if f.user == "" {
			break
		}
		// A script with --rabbitmq-user alone may run where RABBITMQCTL is set, but doesn't work.
		if need != toScan && f.control == "" {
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
	if need != toCount {
		finishing() // after a signal, the command settles its batch and requeues the other messages
	}
	return work(b, all)
}

// withTemporaryUser runs a command as a user that rabbitmqctl creates, and deletes afterward.
func (f *letterFlags) withTemporaryUser(
	cmd *cobra.Command, control rabbitmq.Control, b deadletters.Broker, all []deadletters.Queues, work letterWork,
) (err error) {
	ctx := cmd.Context()
	// Without settings, the broker is that of a running `fencerider dev`, as for cancel. The default
	// address is no fallback, because a sidecar listens there and may log in for its caller.
	settings := brokerFlags{}
	if settings.environ, err = withDevRun(ctx, "cancel", f.environ); err != nil {
		return err
	}
	b.Login, err = settings.address("dead-letters " + cmd.Name() + " moves messages over AMQP, also with rabbitmqctl. Set " + config.Prefix +
		"AMQP_URL to an address of RabbitMQ itself that this machine reaches, such as amqp://HOST:5672 (no password is needed), " +
		"or name the sidecar's settings with --env-file")
	if err != nil {
		return err
	}
	finishing() // after a signal, the command still deletes the user
	user, facts, err := control.CreateUser(ctx, all[0].VHost, routesOf(all)...)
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

func routesOf(all []deadletters.Queues) (routes []rabbitmq.Route) {
	for _, q := range all {
		routes = append(routes, rabbitmq.Route{Queue: q.Queue, Dead: q.DeadQueue})
	}
	return routes
}

// checkUserHasFacts refuses a scan with --rabbitmq-user alone.
func (f *letterFlags) checkUserHasFacts() error {
	if f.user == "" || strings.TrimSpace(cmp.Or(f.control, config.Lookup(f.environ, "RABBITMQCTL"))) != "" {
		return nil
	}
	return usage.Errorf("--rabbitmq-user alone cannot read the delivery limit, at which a scan would delete messages; "+
		"add --rabbitmqctl rabbitmqctl, or use --%s in its place", managementFlag)
}
