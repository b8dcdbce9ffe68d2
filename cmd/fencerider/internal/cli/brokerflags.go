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

// brokerFlags name the way to RabbitMQ, for cancel and the commands for dead letters.
type brokerFlags struct {
	environ                                     []string
	rabbitmqctl, management, user, passwordFile string
}

const deadQueueFlag = "dead-queue"

func (f *brokerFlags) addTo(cmd *cobra.Command) {
	cmd.Flags().StringVar(&f.rabbitmqctl, "rabbitmqctl", "", "`command` such as 'docker exec -i rabbitmq rabbitmqctl', instead of RABBITMQCTL")
	cmd.Flags().StringVar(&f.management, managementFlag, "", managementHelp+"; instead of "+setup.ManagementVariable)
	cmd.Flags().StringVar(&f.passwordFile, "rabbitmq-password-file", "", "`file` with the password of the login; without it, the command asks")
}

// managementFromEnv returns the management API of the environment, unless a flag or RABBITMQCTL names a way.
func (f *brokerFlags) managementFromEnv() string {
	if f.user+f.management+f.rabbitmqctl+config.Lookup(f.environ, "RABBITMQCTL") != "" {
		return ""
	}
	return config.Lookup(f.environ, setup.ManagementVariable)
}

// usableManagementFromEnv returns the offered management API, if the command can get its password.
func (f *brokerFlags) usableManagementFromEnv() string {
	api := f.managementFromEnv()
	if f.lacksPassword(api) {
		return "" // a cron job that reads operator.sh goes on with its rabbitmqctl
	}
	return api
}

// withPasswordAdvice says why the offered management API has not replaced rabbitmqctl, if that may have caused an error.
func (f *brokerFlags) withPasswordAdvice(err error) error {
	const advice = setup.ManagementVariable + " has no password, so without a terminal it needs --rabbitmq-password-file"
	if f.lacksPassword(f.managementFromEnv()) && errors.Is(err, rabbitmq.ErrCtlUnavailable) {
		return fmt.Errorf("%w\n%s", err, advice)
	}
	return err
}

// lacksPassword reports whether a URL has a user whose password neither it, nor a file, nor a terminal can give.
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

// managementURL is nil without the management API. The variable may have a password, which no list of processes shows.
func (f *brokerFlags) managementURL() (*url.URL, error) {
	if f.management != "" {
		return managementURL(f.management)
	}
	at, err := parseURLFlag(setup.ManagementVariable, f.usableManagementFromEnv(), "http")
	if at != nil && at.User.Username() == "" {
		return nil, usage.Errorf("%s needs a user, as in https://operator@rabbitmq:15671", setup.ManagementVariable)
	}
	return at, err
}

func (f *brokerFlags) password(cmd *cobra.Command) password.Source {
	return password.Source{Flag: "--rabbitmq-password-file", File: f.passwordFile, Prompts: cmd.ErrOrStderr()}
}

// vhost reads the settings only without VHOST, so that a mistake in them does not stop rabbitmqctl.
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

// settings returns the sidecar's settings with their certificates.
func (f *brokerFlags) settings() (*app.Parts, app.ServerTLS, error) {
	c, err := config.LoadPartial(f.environ)
	if err != nil {
		return nil, app.ServerTLS{}, err
	}
	p := app.New(c) // it opens nothing
	certificates, err := p.ServerTLS()
	return p, certificates, err
}

// broker returns RabbitMQ behind rabbitmqctl or its management API. The caller calls done.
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

// address returns the AMQP address of the settings, without credentials. ifMissing is the error's
// text if the settings have none.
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

// loginAs asks for a password that the user lacks.
func (f *brokerFlags) loginAs(cmd *cobra.Command, user *url.Userinfo) (deadletters.Login, error) {
	login, err := f.address("a login such as --rabbitmq-user needs the address in " + config.Prefix + "AMQP_URL; name the sidecar's settings with --env-file")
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
