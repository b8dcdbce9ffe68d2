package setup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/starintel/fencerider/cmd/fencerider/internal/app"
	"github.com/starintel/fencerider/config"
	"github.com/starintel/fencerider/fence/policy"
)

// envDraft holds the existing env file and the missing settings that setup will append to it. Setup
// never modifies an existing line.
type envDraft struct {
	old                string
	newNames, newLines []string
	// environ is the environment that the sidecars will see, including the new settings.
	environ []string
	// couchPrefix is the prefix of the CouchDB setting names. It is REGISTRY if CouchDB stores only
	// the registry, and COUCHDB otherwise.
	couchPrefix string
	// generatesWorkerPassword is set if the new settings name the directory's own worker password.
	generatesWorkerPassword bool
}

func envLine(name, value string) string { return variableLine(config.Prefix+name, value) }

func variableLine(name, value string) string {
	if matchesFully(`[\w./:@,-]+`, value) {
		return name + "=" + value
	}
	return strings.TrimSuffix(config.EnvLine(name, value), "\n")
}

// has reports whether the env file or the new lines define the setting, as either NAME or
// NAME_FILE.
func (d *envDraft) has(name string) bool {
	line := regexp.MustCompile(`(?m)^\s*(export\s+)?` + config.Prefix + strings.TrimSuffix(name, "_FILE") + `(_FILE)?\s*=`)
	return line.MatchString(config.NormalizeText(d.old)) || slices.ContainsFunc(d.newLines, line.MatchString)
}

func (d *envDraft) isSet(name string) bool {
	return config.Lookup(d.environ, config.Prefix+name) != ""
}

func (d *envDraft) sidecarLogsIn() bool {
	// The draft can't be loaded yet, so allow for the spellings that loading normalizes.
	return slices.ContainsFunc([]string{"COUCH_LOGIN", "AMQP_LOGIN"}, func(name string) bool {
		return strings.Contains(strings.ToLower(config.Lookup(d.environ, config.Prefix+name)), "sidecar")
	})
}

func (d *envDraft) add(name, value string) {
	if d.has(name) {
		return
	}
	d.newNames, d.newLines = append(d.newNames, config.Prefix+name), append(d.newLines, envLine(name, value))
	if !d.isSet(name) { // the environment overrides the file
		d.environ = append(d.environ, config.Prefix+name+"="+value)
	}
}

// addSecret adds a NAME_FILE setting that points to a secret file. If the file doesn't exist yet,
// the draft's environment gets the secret inline instead, so that the settings can be validated
// before any file is written.
func (r *runner) addSecret(name, file string) {
	d := &r.draft
	needsInlineSecret := !d.has(name) && !d.isSet(name) && !d.isSet(name+"_FILE") && !hasContent(r.path(file))
	d.add(name+"_FILE", r.path(file))
	if needsInlineSecret {
		d.environ[len(d.environ)-1] = config.Prefix + name + "=" + r.secrets[file]
	}
}

// amqpListen differs from the port of RabbitMQ, which may run on the same machine.
const amqpListen = "127.0.0.1:5673"

func (r *runner) draftSettings() {
	d := &r.draft
	urlOf := func(a address) string { return a.scheme + "://" + cmp.Or(r.user, "fencerider") + "@" + a.hostAndPath() }
	hadLogin := d.old != "" && d.sidecarLogsIn()
	for _, pair := range r.givenSettings {
		name, value, _ := strings.Cut(pair, "=")
		d.add(name, value)
	}
	d.add("VALKEY_URL", urlOf(r.valkey))
	r.addSecret("VALKEY_PASSWORD", valkeyPassword)
	if d.couchPrefix = "REGISTRY"; r.databases != nil || d.has("COUCHDB_URL") {
		d.couchPrefix = "COUCHDB"
	}
	switch {
	// the env file already configures this server, so leave its other settings alone too
	case d.has(d.couchPrefix + "_URL"):
	case !r.couchdb.isGiven():
		d.add("REGISTRY", "trust-store")
	default:
		d.add(d.couchPrefix+"_URL", urlOf(r.couchdb))
		r.addSecret(d.couchPrefix+"_PASSWORD", couchdbPassword)
		if d.couchPrefix == "COUCHDB" {
			d.add("COUCH_LOGIN", "sidecar")
			d.add("COUCH_LISTEN", "127.0.0.1:5985")
		}
	}
	if r.rabbitmq.isGiven() && !d.has("AMQP_URL") {
		d.add("AMQP_URL", urlOf(r.rabbitmq))
		r.addSecret("AMQP_PASSWORD", amqpPassword)
		d.add("AMQP_LOGIN", "sidecar")
		d.add("AMQP_LISTEN", amqpListen)
	}
	// Where the sidecar already logs in, workers may depend on its open ports.
	if !hadLogin && d.sidecarLogsIn() && !slices.ContainsFunc([]string{"WORKER_PASSWORD", "WORKER_PASSWORD_FILE", "WORKERS_FILE"}, d.isSet) {
		d.generatesWorkerPassword = !d.has("WORKER_PASSWORD")
		r.addSecret("WORKER_PASSWORD", workerPassword)
	}
	if d.old == "" {
		d.add("SOCKET_DIR", r.path("run"))
		d.add("JOB_TIMEOUT", "15m")
	}
	if r.policy != "" {
		d.add("POLICY_FILE", r.path("policy.yaml"))
	}
	d.add("API_KEYS_FILE", r.path("keys.json"))
	r.addSecret("API_PEPPER", pepper)
	if r.Audit {
		d.add("AUDIT_FILE", r.path("audit.jsonl"))
	}
}

func (r *runner) planSettings(context.Context) (err error) {
	d := &r.draft
	if d.old, err = readFile(r.envFile); err != nil {
		return err
	}
	if d.environ = slices.Clone(r.Environ); d.old != "" {
		if d.environ, err = config.WithEnvFiles(r.Environ, r.envFile); err != nil {
			return err
		}
	}
	r.draftSettings()
	if r.settings, err = app.LoadRunnable(d.environ); err == nil {
		err = app.CheckFiles(r.settings)
	}
	if err == nil {
		r.tls, err = app.New(r.settings).ServerTLS()
	}
	if err != nil {
		return fmt.Errorf("%w\nthe settings from --set, the environment and %s are not valid", err, r.envFile)
	}
	if len(r.settings.SocketDir) > 87 {
		return errors.New("the socket directory's path is longer than 87 bytes; " +
			"choose a shorter one with --set FENCERIDER_SOCKET_DIR=PATH")
	}
	return r.resolveServers()
}

func (r *runner) checkPolicy(context.Context) error {
	inForce := r.settings.PolicyFile
	if inForce == "" && r.jobQueues != nil {
		return errors.New("--queue requires --policy, because the policy defines each job's key")
	}
	if r.policy != "" && !hasContent(inForce) {
		inForce = "" // setup will create this file from --policy
	}
	for _, file := range []string{r.policy, inForce} {
		if file == "" {
			continue
		}
		_, err := readFile(file)
		if err == nil {
			_, err = app.ParsePolicy(file, policy.ParseOptions{Classes: r.settings.OperationClasses})
		}
		if err != nil {
			return fmt.Errorf("%w\nthe policy %s cannot be used", err, file)
		}
	}
	return nil
}

func (r *runner) writePolicy(context.Context) error {
	if r.policy == "" {
		return nil
	}
	given, givenErr := readFile(r.policy)
	kept, keptErr := readFile(r.settings.PolicyFile)
	if err := cmp.Or(givenErr, keptErr); err != nil {
		return err
	}
	if kept != "" && strings.TrimRight(kept, "\n") != strings.TrimRight(given, "\n") {
		r.log.Printf("%s: not overwritten, although it differs from %s", r.settings.PolicyFile, r.policy)
	}
	return r.createFile(r.settings.PolicyFile, given, 0o644)
}

func (r *runner) writeSettings(context.Context) error {
	d := &r.draft
	for _, pair := range r.givenSettings {
		name, value, _ := strings.Cut(pair, "=")
		if !slices.Contains(d.newNames, config.Prefix+name) && !slices.Contains(strings.Split(config.NormalizeText(d.old), "\n"), envLine(name, value)) {
			r.log.Printf("%s: already defines %s, so the value from --set was ignored; edit the file to change it",
				r.envFile, config.Prefix+name)
		}
	}
	if d.old == "" || d.newLines == nil {
		return r.createFile(r.envFile, strings.Join(d.newLines, "\n")+"\n", 0o600)
	}
	return r.log.Apply(func() error { return appendLines(r.envFile, d.newLines...) },
		"%s: added %s; restart any running sidecars to apply the new settings", r.envFile, strings.Join(d.newNames, " "))
}
