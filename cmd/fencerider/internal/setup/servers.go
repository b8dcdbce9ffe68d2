package setup

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"time"

	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/cmd/fencerider/internal/diagnose"
	"github.com/starintel/fencerider/cmd/fencerider/internal/password"
	"github.com/starintel/fencerider/cmd/fencerider/internal/setup/change"
	"github.com/starintel/fencerider/cmd/fencerider/internal/setup/couchdb"
	"github.com/starintel/fencerider/cmd/fencerider/internal/setup/rabbitmq"
	"github.com/starintel/fencerider/cmd/fencerider/internal/setup/valkey"
	"github.com/starintel/fencerider/config"
	"github.com/starintel/fencerider/couch/client"
	shipped "github.com/starintel/fencerider/deploy/valkey"
	"github.com/starintel/fencerider/fence/atomicfile"
	"github.com/starintel/fencerider/leaseclient/retry"
	"github.com/starintel/fencerider/rabbit/upstream"
)

// resolveServer returns a server's address and the sidecars' user name on that server. It fails if
// the address on the command line differs from the URL in the sidecars' settings, because setup
// would then prepare the wrong server.
func (r *runner) resolveServer(protocol *diagnose.Protocol, option, name string, given address) (diagnose.Server, string, error) {
	prefix := config.Prefix + name + "_"
	form := `^([a-z]+)://(` + plainName + `)@(.*?)/?$`
	m := regexp.MustCompile(form).FindStringSubmatch(config.Lookup(r.draft.environ, prefix+"URL"))
	if m == nil || m[3] != given.hostAndPath() || m[2] != cmp.Or(r.user, m[2]) {
		return diagnose.Server{}, "", fmt.Errorf("%sURL (from %s or the environment) does not match %s@%s "+
			"from the command line; change the setting or the flags so that they agree",
			prefix, r.envFile, cmp.Or(r.user, "USER"), given.hostAndPath())
	}
	s := diagnose.Server{Protocol: protocol, URL: &url.URL{Scheme: m[1], Host: given.host}, Setting: option, Prefix: "--set " + prefix}
	if given.hasTLS && !s.UsesTLS() {
		return s, "", fmt.Errorf("%s uses TLS, but %sURL (from %s or the environment) does not; change one of them so that they agree",
			option, prefix, r.envFile)
	}
	return s, m[2], nil
}

func (r *runner) resolveServers() (err error) {
	r.store.TLS, r.store.user.Password = r.tls.Valkey, r.secrets[valkeyPassword]
	r.store.Server, r.store.user.Name, err = r.resolveServer(diagnose.Valkey, "--valkey", "VALKEY", r.valkey)
	if err == nil && r.couchdb.isGiven() {
		r.couch.wanted = couchdb.Spec{
			Sidecar:  couchdb.User{Password: r.secrets[couchdbPassword]},
			Registry: r.settings.RegistryDatabase, Databases: r.databases,
		}
		r.couch.Address, r.couch.wanted.Sidecar.Name, err = r.resolveServer(diagnose.HTTP, "--couchdb", r.draft.couchPrefix, r.couchdb)
	}
	if err == nil && r.rabbitmq.isGiven() {
		const nothing = "(?!)"
		access := rabbitmq.Access{
			Exchanges: cmp.Or(strings.Join(r.exchanges, "|"), nothing), Queues: cmp.Or(strings.Join(r.queues, "|"), nothing),
			Celery: r.Celery,
		}
		user := rabbitmq.User{Password: r.secrets[amqpPassword]}
		r.broker.address, user.Name, err = r.resolveServer(diagnose.AMQP, "--rabbitmq", "AMQP", r.rabbitmq)
		r.broker.wanted = rabbitmq.Spec{VHost: cmp.Or(r.rabbitmq.vhost, "/"), Users: []rabbitmq.User{access.Worker(user)}, JobQueues: r.jobQueues}
	}
	return err
}

// passwordMismatchError returns the error for a user that already exists on a server with a
// password that setup doesn't know. Setup never resets the password, because that would lock out
// running sidecars.
func (r *runner) passwordMismatchError(server, user, file string) error {
	return fmt.Errorf("%s already has a user %s, but %s does not contain that user's password. "+
		"Copy the file from the directory where the user was first set up, or choose a different --user",
		server, user, r.path(file))
}

// unsavedFile names the marker file that exists for as long as setup's changes to Valkey might be
// lost when Valkey restarts.
const unsavedFile = "valkey-unsaved"

// checkValkey inspects Valkey and plans the changes to it. It plans none if the sidecars' user can
// already log in and no earlier run has left unsaved changes.
func (r *runner) checkValkey(ctx context.Context) error {
	s := &r.store
	var earlier valkey.Pending
	text, err := readFile(r.path(unsavedFile))
	if err != nil {
		return err
	}
	_ = json.Unmarshal([]byte(text), &earlier) // text is empty unless an earlier run left unsaved changes
	earlier.HasUser = hasContent(r.path(valkeyPassword)) && s.CanLogIn(ctx, s.user)
	if s.isPrepared = earlier.HasUser && text == ""; s.isPrepared {
		return nil
	}
	if !strings.HasPrefix(r.settings.Namespace, "fencerider") {
		return errors.New("FENCERIDER_NAMESPACE must start with fencerider, " +
			"because the Valkey user that setup creates can access only such keys")
	}
	if r.startValkey != "" {
		if _, err := exec.LookPath("bash"); err != nil {
			return errors.New("--start-valkey needs bash, which is not in PATH")
		}
		return nil
	}
	secret, err := password.Source{Flag: "--valkey-password-file", File: r.valkeyPassword, Prompts: r.Stderr}.Read(ctx, "Valkey", r.valkey.admin)
	if err != nil {
		return err
	}
	s.admin = valkey.User{Name: r.valkey.admin, Password: secret}
	s.plan, err = valkey.Inspect(ctx, s.Address, s.admin, s.user, earlier)
	if errors.Is(err, valkey.ErrUserExists) {
		return r.passwordMismatchError("Valkey", s.user.Name, valkeyPassword)
	} else if err == nil {
		r.closers = append(r.closers, s.plan.Close)
	}
	return err
}

func (r *runner) prepareValkey(ctx context.Context) (err error) {
	s, log := &r.store, r.log.ForServer("Valkey")
	switch {
	case s.isPrepared:
		log.Printf("unchanged")
	case s.plan != nil:
		err = r.changeValkey(ctx, log)
	default:
		err = cmp.Or(r.createFile(r.path("valkey.conf"), shipped.Conf, 0o644), r.createFile(r.path("users.acl"), s.user.ACLFile(), 0o644))
		if err == nil {
			err = log.Apply(func() error { return r.startNewValkey(ctx) }, "started")
		}
	}
	return err
}

func (r *runner) changeValkey(ctx context.Context, log change.Log) error {
	marker := r.path(unsavedFile)
	hadMarker := hasContent(marker)
	// Write the marker file before changing Valkey, so that the next run doesn't assume that an
	// interrupted run saved its changes.
	pending, _ := json.Marshal(r.store.plan.Pending) // can't fail for this type
	if err := log.Do(func() error { return atomicfile.Write(marker, pending) }); err != nil {
		return err
	}
	unsaved, err := r.store.plan.Apply(ctx, log)
	removeMarker := func() error { return os.Remove(marker) }
	switch {
	case err == nil && unsaved == nil && hadMarker:
		return r.log.Apply(removeMarker, "%s: removed", marker)
	case err == nil && unsaved == nil:
		return r.log.Do(removeMarker)
	case !hadMarker:
		r.log.Printf("%s: created", marker)
	}
	if !r.DryRun {
		r.store.unsaved = unsaved
		return err
	}
	// A dry run doesn't print the configuration lines, because they contain the hash of a generated
	// password that the dry run discards.
	for _, u := range unsaved {
		log.Printf("a real run would ask you to add lines to %s and exit with status 1, because %s", u.File, u.Reason)
	}
	return err
}

func (r *runner) startNewValkey(ctx context.Context) error {
	const startTime = 2 * time.Minute
	// The command has no timeout, because it may need to pull an image. It uses the real standard
	// streams instead of pipes, because a server that it starts in the background would hold a pipe
	// open and block cmd.Run.
	cmd := exec.CommandContext(ctx, "bash", "-ec", "umask 077\n"+r.startValkey)
	cmd.Env, cmd.Stdin, cmd.Stdout, cmd.Stderr = r.Environ, os.Stdin, os.Stdout, os.Stderr
	if cmd.Run() != nil {
		return errors.New("the --start-valkey command failed")
	}
	defer r.log.ReportWait("Valkey")()
	for end := time.Now().Add(startTime); !r.store.CanLogIn(ctx, r.store.user); {
		if !retry.Sleep(ctx, 250*time.Millisecond) {
			return errors.New("interrupted")
		}
		if time.Now().After(end) {
			return fmt.Errorf("cannot log in to Valkey at %s as %s; gave up %.0f s after running the --start-valkey command",
				r.valkey.host, r.store.user.Name, startTime.Seconds())
		}
	}
	return nil
}

func (r *runner) checkCouchDB(ctx context.Context) error {
	if !r.couchdb.isGiven() {
		return nil
	}
	c, user := &r.couch, r.couch.wanted.Sidecar
	if !matchesFully(databaseName, c.wanted.Registry) {
		return errors.New("FENCERIDER_REGISTRY_DATABASE must start with a-z and contain only a-z, 0-9, _ and -")
	}
	if user.Name == r.couchdb.admin {
		return fmt.Errorf("the sidecars' user %s is also the CouchDB administrator; choose a different --user", user.Name)
	}
	secret, err := password.Source{Flag: "--couchdb-password-file", File: r.couchdbPassword, Prompts: r.Stderr}.Read(ctx, "CouchDB", r.couchdb.admin)
	if err != nil {
		return err
	}
	login := *c.Address.URL
	login.User = url.UserPassword(r.couchdb.admin, secret)
	authorities := map[string]*tls.Config{"COUCHDB": r.tls.CouchDB, "REGISTRY": r.tls.Registry}[r.draft.couchPrefix]
	c.Admin, c.Log = client.New(&login, client.Options{TLS: authorities}), r.log.ForServer("CouchDB")
	r.closers = append(r.closers, c.Admin.Close)
	if err := c.CheckAdmin(ctx); err != nil {
		return err
	}
	if exists, err := c.HasUser(ctx, user.Name); err != nil || !exists {
		return err
	}
	// Try to log in only with a password from an existing file. A newly generated password would be
	// wrong, and CouchDB counts failed logins.
	if hasContent(r.path(couchdbPassword)) {
		if accepted, err := c.CanLogIn(ctx, user); err != nil || accepted {
			return err
		}
	}
	return r.passwordMismatchError("CouchDB", user.Name, couchdbPassword)
}

func (r *runner) prepareCouchDB(ctx context.Context) error {
	if !r.couchdb.isGiven() {
		return nil
	}
	access, err := r.couch.Prepare(ctx, r.couch.wanted)
	r.couch.access = access
	if err == nil && !r.DryRun {
		// Log in once so that CouchDB caches the slow password hash. Otherwise `init` and `doctor`
		// could time out on the user's first login.
		_, err = r.couch.CanLogIn(ctx, r.couch.wanted.Sidecar)
	}
	if err != nil {
		return fmt.Errorf("%w\ncould not finish setting up CouchDB", err)
	}
	return nil
}

// rabbitmqctlCommand returns the command line that runs rabbitmqctl, or "" if setup uses the
// management API instead.
func (r *runner) rabbitmqctlCommand() string {
	if r.Management != nil {
		return ""
	}
	return NewCtl(r.rabbitmqctl, r.Environ).Line
}

// NewCtl returns the rabbitmqctl command to use: option if it is set, otherwise the RABBITMQCTL
// environment variable, otherwise rabbitmqctl from PATH.
func NewCtl(option string, environ []string) rabbitmq.Ctl {
	line := cmp.Or(strings.TrimSpace(option), strings.TrimSpace(config.Lookup(environ, "RABBITMQCTL")), "rabbitmqctl")
	return rabbitmq.Ctl{Line: line, Environ: environ}
}

// OpenManagement returns a client for RabbitMQ's management API. If the URL contains no password,
// it reads the password from source. The caller must close the client's API field.
func OpenManagement(ctx context.Context, at url.URL, source password.Source, amqp *tls.Config) (rabbitmq.Management, error) {
	if _, hasPassword := at.User.Password(); !hasPassword {
		secret, err := source.Read(ctx, "RabbitMQ", at.User.Username())
		if err != nil {
			return rabbitmq.Management{}, err
		}
		at.User = url.UserPassword(at.User.Username(), secret)
	}
	at = rabbitmq.APIRoot(ctx, at, amqp)
	return rabbitmq.Management{
		API:     client.New(&at, client.Options{TLS: amqp}),
		Address: diagnose.Server{Protocol: diagnose.Management, URL: &at, Setting: "--rabbitmq-management-url", Prefix: config.Prefix + "AMQP_"},
	}, nil
}

func (r *runner) checkRabbitMQ(ctx context.Context) error {
	if !r.rabbitmq.isGiven() {
		return nil
	}
	b := &r.broker
	port, err := upstream.New(b.address.URL, nil, r.tls.AMQP)
	if err != nil {
		return err
	}
	limited, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	if err := port.CheckHandshake(limited); err != nil {
		return b.address.Unreachable(ctx, err)
	}
	b.Admin, b.Log = NewCtl(r.rabbitmqctl, r.Environ), r.log.ForServer("RabbitMQ")
	if r.Management != nil {
		source := password.Source{Flag: "--rabbitmq-password-file", File: r.rabbitmqPassword, Prompts: r.Stderr}
		management, err := OpenManagement(ctx, *r.Management, source, r.tls.AMQP)
		if err != nil {
			return err
		}
		b.Admin, r.closers = management, append(r.closers, management.API.Close)
	}
	b.found, err = b.Check(ctx, b.wanted)
	if errors.Is(err, rabbitmq.ErrNoAdministrator) {
		return fmt.Errorf("%w\n%s", err, r.adviceWithoutAdministrator())
	}
	if err != nil || !b.found.HasUsers {
		return err
	}
	user := b.wanted.Users[0]
	if !hasContent(r.path(amqpPassword)) || refusesPassword(ctx, port, b.wanted.VHost, user) {
		return r.passwordMismatchError("RabbitMQ", user.Name, amqpPassword)
	}
	return nil
}

// adviceWithoutAdministrator returns instructions for setting up a deployment with an existing
// RabbitMQ user, for operators who have no administrator account on the broker.
func (r *runner) adviceWithoutAdministrator() string {
	const manual = "docs/setup.md#on-a-hosted-broker-without-an-administrator"
	if r.databases == nil { // with no --database, setup can't be rerun without --rabbitmq
		return "If you have no RabbitMQ administrator account, let the sidecars use an existing user " +
			"and write their settings by hand: " + manual
	}
	return fmt.Sprintf("If you have no RabbitMQ administrator account, let the sidecars use an existing user. "+
		"Run this command again without --celery and the flags that start with --rabbitmq, --queue or --exchanges, and add:\n"+
		"  --set %[1]sURL=%[2]s://USER@%[3]s --set %[1]sPASSWORD_FILE=/PATH/TO/PASSWORD --set %[1]sLOGIN=sidecar --set %[1]sLISTEN=%[4]s\n"+
		"You must then grant that user's permissions and configure the dead-letter queues yourself: %[5]s",
		config.Prefix+"AMQP_", r.broker.address.URL.Scheme, r.rabbitmq.hostAndPath(), amqpListen, manual)
}

// refusesPassword reports whether RabbitMQ refuses the user's login with ACCESS_REFUSED. It ignores
// other failures, which `fencerider doctor` reports at the end of setup.
func refusesPassword(ctx context.Context, broker *upstream.Broker, vhost string, user rabbitmq.User) bool {
	limited, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	socket, reader, err := broker.Dial(limited)
	if err != nil {
		return false
	}
	defer func() { _ = socket.Close() }()
	login := amqp091.URI{Username: user.Name, Password: user.Password, Vhost: vhost}
	refused, isRefused := errors.AsType[*upstream.RefusedError]((&upstream.Client{Conn: socket, Reader: reader, FrameMax: 128 << 10}).Login(login))
	return isRefused && refused.Code == amqp091.AccessRefused
}

func (r *runner) prepareRabbitMQ(ctx context.Context) error {
	if !r.rabbitmq.isGiven() {
		return nil
	}
	if err := r.broker.Prepare(ctx, r.broker.wanted); err != nil {
		return fmt.Errorf("%w\ncould not finish setting up RabbitMQ", err)
	}
	return nil
}
