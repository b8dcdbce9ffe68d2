package setup

import (
	"cmp"
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"strconv"
	"strings"

	"github.com/starintel/fencerider/cmd/fencerider/internal/setup/rabbitmq"
	"github.com/starintel/fencerider/config"
)

// Options holds the command-line arguments of `fencerider setup`. Validation errors never echo an
// argument, because it might contain a password.
type Options struct {
	Dir                   string
	Celery, Audit, DryRun bool
	// AddWorkerPassword makes setup only add a worker password to an existing deployment.
	AddWorkerPassword bool
	// Management is the URL of RabbitMQ's management API. If it is nil, setup uses rabbitmqctl.
	Management *url.URL

	valkey, couchdb, rabbitmq                              address
	valkeyPassword, couchdbPassword, rabbitmqPassword      string
	rabbitmqctl, startValkey                               string
	policy, user, envName, secondNamespace, epoch, systemd string
	databases, jobQueues, queues, exchanges, givenSettings []string
}

// address is a server address parsed from a command-line flag. The zero value means that the flag
// wasn't given.
type address struct {
	scheme, admin, host, vhost string
	hasTLS                     bool
}

func (a address) isGiven() bool { return a.host != "" }

// hostAndPath returns the part of the sidecars' server URL that follows "user@": the host, the port
// and any virtual host.
func (a address) hostAndPath() string {
	return strings.TrimSuffix(a.host+"/"+url.PathEscape(a.vhost), "/")
}

const plainName = `[A-Za-z0-9_][A-Za-z0-9_.-]*`

const defaultEnvName, envFileName = "fencerider.env", `\.?` + plainName

// instanceName matches the instance name of the systemd units.
const instanceName = `[a-z0-9][a-z0-9_-]{0,19}`

// vhostName matches a RabbitMQ virtual host name. The name may contain slashes, as in /prod,
// written either literally or as %2F.
const vhostName = `(?:\w|/|%2[Ff])(?:[\w./-]|%2[Ff])*`

// serverKind describes the address format of one type of server: its URL schemes, its default ports
// with and without TLS, and its default admin user.
type serverKind struct {
	schemes, scheme, port, tlsPort, admin string
}

var addressKinds = map[string]serverKind{
	"valkey":   {"valkey|redis", "valkey", "6379", "6379", "default"},
	"couchdb":  {"http", "http", "5984", "6984", "admin"},
	"rabbitmq": {"amqp", "amqp", "5672", "5671", ""},
}

// defaultPath matches a URL path that selects the default Valkey database (/0) or the default
// RabbitMQ virtual host (/). Many URLs spell these out, so parseAddress strips them.
var defaultPath = map[string]*regexp.Regexp{"valkey": regexp.MustCompile(`()/0$`), "rabbitmq": regexp.MustCompile(`([^:])/(%2[Ff]|/)$`)}

func parseAddress(option, text string) (address, error) {
	k := addressKinds[option]
	if usual := defaultPath[option]; usual != nil {
		text = usual.ReplaceAllString(text, "$1")
	}
	form := `^(?:(?:` + k.schemes + `)(s?)://)?(?:([^:/]+)@)?(` + plainName + `|\[[0-9A-Fa-f:]+\])(?::([1-9]\d{0,4}))?(?:/(` + vhostName + `)?)?$`
	m := regexp.MustCompile(form).FindStringSubmatch(text)
	if m == nil {
		hint := map[string]string{
			"valkey":   ". For Sentinel or a Valkey Cluster, see docs/setup.md#by-hand",
			"rabbitmq": ", optionally followed by /VHOST (letters, digits and _./-)",
		}
		return address{}, fmt.Errorf("takes HOST:PORT or %ss://HOST:PORT, without a password%s", k.scheme, hint[option])
	}
	vhost, _ := url.PathUnescape(m[5]) // can't fail: the regexp accepts only valid escapes
	a, port := address{scheme: k.scheme + m[1], hasTLS: m[1] != "", admin: cmp.Or(m[2], k.admin), vhost: vhost}, cmp.Or(m[4], k.port)
	if a.hasTLS {
		port = cmp.Or(m[4], k.tlsPort)
	}
	if _, err := strconv.ParseUint(port, 10, 16); err != nil {
		return address{}, errors.New("takes a port number between 1 and 65535")
	}
	if a.vhost != "" && option != "rabbitmq" {
		return address{}, errors.New("takes an address without a path")
	}
	a.host = m[3] + ":" + port
	return a, nil
}

// Flag is a command-line flag of `fencerider setup` that takes a value.
type Flag struct {
	Name, Help string
	read       func(value string) error
}

// Set validates the flag's value and stores it in the [Options].
func (f Flag) Set(value string) error {
	if value == "" || value[0] == '-' {
		return fmt.Errorf("--%s needs a value", f.Name)
	}
	if err := f.read(value); err != nil {
		return fmt.Errorf("--%s %w", f.Name, err)
	}
	return nil
}

const databaseName = `[a-z][a-z0-9_-]*`

func matchesFully(pattern, text string) bool {
	return regexp.MustCompile(`^(?:` + pattern + `)$`).MatchString(text)
}

// Flags returns the command-line flags that take a value. The values of --queue and --queues are
// collected in command-line order, because they are joined into a RabbitMQ permission pattern that
// later runs compare as a string.
func (o *Options) Flags() []Flag {
	type reader = func(string) error
	text := func(into *string) reader { return func(v string) error { *into = v; return nil } }
	list := func(into *[]string) reader { return func(v string) error { *into = append(*into, v); return nil } }
	form := func(pattern, words string, store reader) reader {
		return func(v string) error {
			if !matchesFully(pattern, v) {
				return errors.New("takes " + words)
			}
			return store(v)
		}
	}
	server := func(option string, into *address) reader {
		return func(v string) (err error) { *into, err = parseAddress(option, v); return err }
	}
	patterns := func(into *[]string) reader {
		return func(v string) error {
			if !rabbitmq.IsPattern("^(" + v + ")$") {
				return errors.New(`takes a regular expression, such as 'orders\..*|events'`)
			}
			return list(into)(v)
		}
	}
	const name = "a name that contains only letters, digits and _.-"
	return []Flag{
		{"valkey", "`address` of Valkey: [valkeys://][ADMIN@]HOST[:PORT]; ADMIN defaults to the user named default",
			server("valkey", &o.valkey)},
		{"couchdb", "`address` of CouchDB: [https://][ADMIN@]HOST[:PORT]; ADMIN defaults to admin", server("couchdb", &o.couchdb)},
		{"rabbitmq", "`address` of RabbitMQ: [amqps://]HOST[:PORT][/VHOST]", server("rabbitmq", &o.rabbitmq)},
		{"valkey-password-file", "`file` containing the Valkey administrator's password; prompts if omitted", text(&o.valkeyPassword)},
		{"couchdb-password-file", "`file` containing the CouchDB administrator's password; prompts if omitted", text(&o.couchdbPassword)},
		{"rabbitmq-password-file", "`file` containing the password for RabbitMQ's management API; prompts if omitted",
			text(&o.rabbitmqPassword)},
		{"rabbitmqctl", "`command` that runs rabbitmqctl, such as 'sudo rabbitmqctl' or 'docker exec -i rabbitmq rabbitmqctl'",
			form(`(?s).*\S.*`, "a command", text(&o.rabbitmqctl))},
		{"policy", "policy `file` to copy into DIRECTORY", text(&o.policy)},
		{"database", "`name` of a CouchDB database that the workers write to; if omitted, CouchDB stores only the registry *",
			form(databaseName, "a single database name that starts with a-z and contains only a-z, 0-9, _ and -", list(&o.databases))},
		{"queue", "`name` of a job queue; setup configures a dead-letter queue for it *",
			form(`\w[\w.:-]{0,199}`, "a single queue name of up to 200 letters, digits and _.:-; for a pattern, use --queues",
				o.addQueue)},
		{"queues", "regular `expression` matching other queues that the workers use; these get no dead-letter queue *",
			patterns(&o.queues)},
		{"exchanges", "regular `expression` matching the exchanges that the workers publish to *", patterns(&o.exchanges)},
		{"set", "`setting` to add to the env file, as FENCERIDER_NAME=VALUE; overrides the value that setup would choose *",
			form(`FENCERIDER_[A-Z_]+=[^[:cntrl:]]+`, "FENCERIDER_NAME=VALUE", o.addSetting)},
		{"user", "`name` of the user that the sidecars log in as on each server (default fencerider)",
			form(plainName, name, text(&o.user))},
		{"epoch", "initial epoch `number` of a newly created namespace (default 1)", o.setEpoch},
		{"env-name", "`name` of the env file (default fencerider.env)", form(envFileName, name, text(&o.envName))},
		{"second-namespace", "`name` of an additional namespace to create",
			form(`fencerider[a-z0-9-]+`, "a name that starts with fencerider, followed by a-z, 0-9 and -", text(&o.secondNamespace))},
		{"start-valkey", "bash `command` that starts a new Valkey; setup first writes valkey.conf and users.acl to DIRECTORY",
			text(&o.startValkey)},
		{"systemd", "install a prepared DIRECTORY for the systemd units with this instance `name`; run as root, without server flags",
			form(instanceName, "a name of up to 20 characters from a-z, 0-9, _ and -", text(&o.systemd))},
	}
}

func (o *Options) addQueue(name string) error {
	o.jobQueues, o.queues = append(o.jobQueues, name), append(o.queues, regexp.QuoteMeta(name))
	return nil
}

func (o *Options) addSetting(pair string) error {
	if name, _, _ := strings.Cut(pair, "="); matchesFully(`.*(PASSWORD|PEPPER|API_KEY)`, name) {
		return fmt.Errorf("would expose the secret in the process list; put it in a file and set %s_FILE instead", name)
	}
	// Prepend the setting: the first entry for a name takes effect, and the last --set should win.
	o.givenSettings = append([]string{strings.TrimPrefix(pair, config.Prefix)}, o.givenSettings...)
	return nil
}

func (o *Options) setEpoch(number string) error {
	if n, err := strconv.ParseUint(number, 10, 13); err != nil || strconv.FormatUint(n, 10) != number {
		return errors.New("takes a number from 0 to 8191")
	}
	o.epoch = number
	return nil
}

// check returns an error if a required flag is missing or if the given flags conflict.
func (o *Options) check() error {
	hasCouch, hasBroker, hasNames := o.couchdb.isGiven(), o.rabbitmq.isGiven(), len(o.queues)+len(o.exchanges) > 0
	preparesServers := o.valkey.isGiven() || hasCouch || hasBroker || hasNames || o.databases != nil || o.policy != "" || o.Audit
	switch {
	case o.Dir == "":
		return errors.New("missing DIRECTORY argument: specify where to write the passwords and settings")
	case o.AddWorkerPassword && (preparesServers || o.givenSettings != nil):
		return errors.New("--add-worker-password changes a directory that is already set up, " +
			"so it can only be combined with --env-name, --systemd and --dry-run")
	case o.systemd != "" && preparesServers:
		return errors.New("--systemd installs a directory that is already set up, so it cannot be combined with flags for " +
			"servers, databases, queues, exchanges, the policy or the audit log; use --set to change a setting")
	case o.systemd != "", o.AddWorkerPassword:
	case !o.valkey.isGiven():
		return errors.New("--valkey is required")
	case !hasCouch && !hasBroker:
		return errors.New("at least one of --couchdb and --rabbitmq is required")
	case !hasCouch && o.databases != nil:
		return errors.New("--database requires --couchdb")
	case !hasBroker && hasNames:
		return errors.New("--queue, --queues and --exchanges require --rabbitmq")
	case !hasBroker && o.databases == nil:
		return errors.New("at least one --database is required when --rabbitmq is not given")
	case hasBroker && !hasNames:
		return errors.New("--rabbitmq requires --queue, --queues or --exchanges")
	case o.Management != nil && o.rabbitmqctl != "":
		return errors.New("--rabbitmqctl and --rabbitmq-management-url cannot be used together")
	}
	return nil
}
