package cli

import (
	"cmp"
	"errors"
	"fmt"
	"net/url"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/starintel/fencerider/cmd/fencerider/internal/app"
	"github.com/starintel/fencerider/cmd/fencerider/internal/deadletters"
	"github.com/starintel/fencerider/cmd/fencerider/internal/password"
	"github.com/starintel/fencerider/cmd/fencerider/internal/setup"
	"github.com/starintel/fencerider/cmd/fencerider/internal/setup/change"
	"github.com/starintel/fencerider/cmd/fencerider/internal/setup/rabbitmq"
	"github.com/starintel/fencerider/cmd/fencerider/internal/usage"
	"github.com/starintel/fencerider/config"
	"github.com/starintel/fencerider/rabbit/upstream"
)

// brokerFlags holds the flags that select how `cancel` and the `dead-letters` commands access
// RabbitMQ: through rabbitmqctl, the management API or an AMQP user.
type brokerFlags struct {
	environ                                     []string
	rabbitmqctl, management, user, passwordFile string
}

const deadQueueFlag = "dead-queue"

func (f *brokerFlags) addTo(cmd *cobra.Command) {
	cmd.Flags().StringVar(&f.rabbitmqctl, "rabbitmqctl", "",
		"`command` that runs rabbitmqctl, such as 'docker exec -i rabbitmq rabbitmqctl'; overrides RABBITMQCTL")
	cmd.Flags().StringVar(&f.management, managementFlag, "", managementHelp+"; overrides "+setup.ManagementVariable)
	cmd.Flags().StringVar(&f.passwordFile, "rabbitmq-password-file", "",
		"`file` that contains the RabbitMQ user's password; without it, the command prompts")
}

// managementFromEnv returns the management API URL from the environment. It returns "" if a flag or
// RABBITMQCTL already selects how to access RabbitMQ.
func (f *brokerFlags) managementFromEnv() string {
	if f.user+f.management+f.rabbitmqctl+config.Lookup(f.environ, "RABBITMQCTL") != "" {
		return ""
	}
	return config.Lookup(f.environ, setup.ManagementVariable)
}

// usableManagementFromEnv returns the management API URL from the environment, or "" if the command
// has no way to obtain the password for that URL.
func (f *brokerFlags) usableManagementFromEnv() string {
	api := f.managementFromEnv()
	if f.lacksPassword(api) {
		return "" // Fall back to rabbitmqctl, for example in a cron job that sources operator.sh.
	}
	return api
}

// withPasswordAdvice adds a hint to err if the command couldn't use the management API URL from the
// environment, because that URL lacks a password. The command then falls back to rabbitmqctl, so
// the hint is added only if err says that rabbitmqctl is unavailable.
func (f *brokerFlags) withPasswordAdvice(err error) error {
	const advice = setup.ManagementVariable + " contains no password and there is no terminal to prompt on; " +
		"pass --rabbitmq-password-file to use it"
	if f.lacksPassword(f.managementFromEnv()) && errors.Is(err, rabbitmq.ErrCtlUnavailable) {
		return fmt.Errorf("%w\n%s", err, advice)
	}
	return err
}

// lacksPassword reports whether the URL api has a user but no obtainable password: the URL contains
// none, no password file was given, and there is no terminal to prompt on.
func (f *brokerFlags) lacksPassword(api string) bool {
	at, err := url.Parse(api)
	if err != nil || at.User == nil {
		return false
	}
	_, hasPassword := at.User.Password()
	return !hasPassword && f.passwordFile == "" && !term.IsTerminal(int(os.Stdin.Fd()))
}

func (f *brokerFlags) hasManagement() bool { return f.management+f.usableManagementFromEnv() != "" }

func (f *brokerFlags) hasLogin() bool { return f.user != "" || f.hasManagement() }

// managementURL returns the management API URL from the flag or the environment, or nil if neither
// provides one. Unlike the flag, the environment variable may contain a password, because it
// doesn't appear in the process list.
func (f *brokerFlags) managementURL() (*url.URL, error) {
	if f.management != "" {
		return managementURL(f.management)
	}
	at, err := parseURLFlag(setup.ManagementVariable, f.usableManagementFromEnv(), "http")
	if at != nil && at.User.Username() == "" {
		return nil, usage.Errorf("%s must include a user name, as in https://operator@rabbitmq:15671", setup.ManagementVariable)
	}
	return at, err
}

func (f *brokerFlags) password(cmd *cobra.Command) password.Source {
	return password.Source{Flag: "--rabbitmq-password-file", File: f.passwordFile, Prompts: cmd.ErrOrStderr()}
}

// vhost returns the virtual host from the VHOST variable, or else from the sidecar's settings. The
// settings are loaded only if VHOST is unset, so that an invalid setting can't break a command that
// needs only rabbitmqctl.
func (f *brokerFlags) vhost() (string, error) {
	if named := config.Lookup(f.environ, "VHOST"); named != "" {
		return named, nil
	}
	return f.vhostOfSettings()
}

func (f *brokerFlags) vhostOfSettings() (string, error) {
	c, err := config.LoadPartial(f.environ)
	if err != nil || c.AMQPURL.Get() == nil {
		return "/", err
	}
	return cmp.Or(strings.TrimPrefix(c.AMQPURL.Get().Path, "/"), "/"), nil
}

// settings loads the sidecar's settings and the TLS configuration for its servers.
func (f *brokerFlags) settings() (*app.Parts, app.ServerTLS, error) {
	c, err := config.LoadPartial(f.environ)
	if err != nil {
		return nil, app.ServerTLS{}, err
	}
	p := app.New(c) // New opens no connections, so p needn't be closed.
	certificates, err := p.ServerTLS()
	return p, certificates, err
}

// broker returns an administrative client for RabbitMQ, backed by either rabbitmqctl or the
// management API, and the virtual host to use. The caller must call done when it has finished.
func (f *brokerFlags) broker(cmd *cobra.Command) (broker rabbitmq.Broker, vhost string, done func(), err error) {
	vhost, vhostErr := f.vhost()
	at, urlErr := f.managementURL()
	if err := cmp.Or(vhostErr, urlErr); err != nil {
		return broker, "", nil, err
	}
	broker = rabbitmq.Broker{Admin: setup.NewCtl(f.rabbitmqctl, f.environ), Log: change.Log{Out: cmd.OutOrStdout()}}
	if at == nil {
		return broker, vhost, func() {}, nil
	}
	_, certificates, err := f.settings()
	if err != nil {
		return broker, "", nil, err
	}
	management, err := setup.OpenManagement(cmd.Context(), *at, f.password(cmd), certificates.AMQP)
	if err != nil {
		return broker, "", nil, usage.Wrap(err)
	}
	if f.management == "" {
		management.Address.Setting = setup.ManagementVariable
	}
	broker.Admin = management
	return broker, vhost, management.API.Close, nil
}

// address returns a login for the AMQP address in the sidecar's settings. The caller must fill in
// the credentials. If no address is set, it returns a usage error with the text ifMissing.
func (f *brokerFlags) address(ifMissing string) (login deadletters.Login, err error) {
	vhost, err := f.vhost()
	if err != nil {
		return login, err
	}
	p, certificates, err := f.settings()
	if err != nil {
		return login, err
	}
	if p.AMQPURL.Get() == nil {
		return login, usage.Errorf("%s", ifMissing)
	}
	broker, err := upstream.New(p.AMQPURL.Get(), p.AMQPHosts, certificates.AMQP)
	if err != nil {
		return login, err
	}
	broker.URI.Vhost = vhost
	return deadletters.Login{Broker: broker, Address: p.Servers().AMQP}, nil
}

// loginAs returns an AMQP login for user. If user includes no password, the password is read from
// the password file or prompted for.
func (f *brokerFlags) loginAs(cmd *cobra.Command, user *url.Userinfo) (deadletters.Login, error) {
	login, err := f.address("logging in to RabbitMQ, as with --rabbitmq-user, requires its address in " + config.Prefix + "AMQP_URL; " +
		"load the sidecar's settings with --env-file")
	if err != nil {
		return login, err
	}
	secret, hasPassword := user.Password()
	if !hasPassword {
		if secret, err = f.password(cmd).Read(cmd.Context(), "RabbitMQ", user.Username()); err != nil {
			return login, usage.Wrap(err)
		}
	}
	login.Broker.URI.Username, login.Broker.URI.Password = user.Username(), secret
	return login, nil
}
