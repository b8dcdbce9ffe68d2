// Package setup sets a deployment up: a directory with passwords, settings and the operator's API key, a user at each server,
// dead letters and the namespace. The running sidecar calls none of it.
//
// All checks come before the first change, and only read. Each change adds to what is there, and is safe to repeat. The
// packages valkey, couchdb and rabbitmq have the changes of one server each.
package setup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"

	"github.com/starintel/fencerider/cmd/fencerider/internal/app"
	"github.com/starintel/fencerider/cmd/fencerider/internal/diagnose"
	"github.com/starintel/fencerider/cmd/fencerider/internal/doctor"
	"github.com/starintel/fencerider/cmd/fencerider/internal/setup/change"
	"github.com/starintel/fencerider/cmd/fencerider/internal/setup/couchdb"
	"github.com/starintel/fencerider/cmd/fencerider/internal/setup/rabbitmq"
	"github.com/starintel/fencerider/cmd/fencerider/internal/setup/valkey"
	"github.com/starintel/fencerider/cmd/fencerider/internal/usage"
	"github.com/starintel/fencerider/config"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
)

// Process is what the setup needs of its process.
type Process struct {
	Environ        []string
	Stdout, Stderr io.Writer
	// Execute runs another command of this binary, and returns its exit code.
	Execute func(ctx context.Context, args, environ []string, stdout, stderr io.Writer) int
	// WorkerEnv points a worker's variables at its sidecar, as exec does.
	WorkerEnv func(environ, command []string, c *config.Config) []string
}

// ErrDoctor says that the setup is complete, and that doctor has printed a failed check.
var ErrDoctor = errors.New("a check of doctor has failed")

// UnsavedError says that Valkey would forget the setup. Its text has the lines to add.
type UnsavedError struct {
	files []valkey.Unsaved
	// reminder is the file that makes a repetition fail.
	reminder string
	// Other is the failure of a later step, or nil.
	Other error
}

func (e *UnsavedError) Error() string {
	var text strings.Builder
	for _, file := range e.files {
		fmt.Fprintf(&text, "Valkey has the changes only until its restart. %s is unchanged, since %s. Add these lines to it:\n\n%s\n\n",
			file.File, file.Reason, strings.Join(file.Lines, "\n"))
		if file.EnablesAppendOnly {
			text.WriteString("If Valkey restarts before you add them, first run `CONFIG SET appendonly yes`, and wait until INFO shows\n" +
				"aof_rewrite_in_progress:0, aof_rewrite_scheduled:0 and aof_last_bgrewrite_status:ok.\n" +
				"Otherwise its next start loads an outdated file, and loses all later writes.\n")
		}
	}
	fmt.Fprintf(&text, "Then run the same command again. If this user cannot read those files here, first restart Valkey, or remove %s.", e.reminder)
	return text.String()
}

// run is one setup.
type run struct {
	Options
	Process
	log     change.Log
	envFile string
	// secrets has the content of each file with a secret. That of a missing file is new.
	secrets map[string]string
	draft   draft
	// settings will be in force.
	settings *config.Config
	tls      app.ServerTLS

	store struct {
		valkey.Address
		user, admin valkey.User
		isPrepared  bool
		plan        *valkey.Plan
		unsaved     []valkey.Unsaved
	}
	couch struct {
		couchdb.Server
		wanted couchdb.Wanted
	}
	broker struct {
		rabbitmq.Broker
		address diagnose.Server
		wanted  rabbitmq.Wanted
	}
	units   []unitFile
	closers []func()
}

// Run sets a deployment up. An error before the first change is a [usage.Error].
func Run(ctx context.Context, o Options, p Process) error {
	r := &run{Options: o, Process: p, log: change.Log{Out: p.Stdout, DryRun: o.DryRun}}
	defer func() {
		for _, closeClient := range r.closers {
			closeClient()
		}
	}()
	if err := r.inspect(ctx); err != nil {
		return usage.Wrap(err)
	}
	if r.systemd != "" {
		return r.installUnits(ctx)
	}
	err := r.prepare(ctx)
	if err == nil {
		err = r.finish(ctx)
	}
	if r.store.unsaved != nil {
		return &UnsavedError{r.store.unsaved, r.path(unsavedFile), err}
	}
	return err
}

// steps runs steps up to the first error.
func steps(ctx context.Context, all ...func(context.Context) error) error {
	for _, step := range all {
		if ctx.Err() != nil {
			return errors.New("interrupted")
		}
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (r *run) inspect(ctx context.Context) (err error) {
	if err := r.check(); err != nil {
		return err
	}
	if r.Dir, err = filepath.Abs(r.Dir); err != nil {
		return err
	}
	r.envFile = r.path(cmp.Or(r.envName, "fencerider.env"))
	if r.systemd != "" {
		return r.planUnits(ctx)
	}
	return steps(ctx, r.checkDirectory, r.readSecrets, r.planSettings, r.checkPolicy, r.checkValkey, r.checkCouchDB, r.checkRabbitMQ)
}

// prepare writes the passwords first, so that a repetition after a failure finds those that the servers have got.
func (r *run) prepare(ctx context.Context) error {
	return steps(ctx, r.createSecrets, r.writePolicy, r.writeSettings, r.createOperatorKey, r.createOperatorShell,
		r.prepareValkey, r.prepareCouchDB, r.prepareRabbitMQ, r.createNamespaces)
}

func (r *run) finish(ctx context.Context) error {
	if r.DryRun {
		r.log.Say("nothing was changed")
		return nil
	}
	args := []string{"doctor", "--json"}
	for _, name := range r.databases {
		args = append(args, "--database", name)
	}
	output, failure := r.command(ctx, nil, args...)
	var found []doctor.Finding
	if json.Unmarshal([]byte(output), &found) != nil {
		return fmt.Errorf("doctor has not run: %w", failure)
	}
	counts := map[doctor.State]int{}
	for _, f := range found {
		if !r.needsAction(f) {
			continue
		}
		counts[f.State]++
		fmt.Fprint(r.Stdout, f.Lines())
	}
	fmt.Fprintf(r.Stdout, "doctor: %d failed, %d warnings; its other %d findings need no action, and `fencerider doctor` lists them\n",
		counts[doctor.Failed], counts[doctor.Warning], len(found)-counts[doctor.Failed]-counts[doctor.Warning])
	r.log.Say("for commands such as status and why, first run: . %s", quotedIfNeeded(r.path("operator.sh")))
	if failure != nil {
		return ErrDoctor
	}
	if r.store.unsaved == nil {
		fmt.Fprintf(r.Stdout, "next, observe your worker: fencerider exec --env-file %s --observe -- COMMAND\n", quotedIfNeeded(r.envFile))
	}
	return nil
}

// needsAction leaves out optional protection, and the missing queues and exchanges that the sidecars' user may declare.
func (r *run) needsAction(f doctor.Finding) bool {
	for kind, patterns := range map[string][]string{"rabbitmq: queue ": r.queues, "rabbitmq: exchange ": r.exchanges} {
		if name, isName := strings.CutPrefix(f.Check, kind); isName && patterns != nil {
			f.Optional, _ = rabbitmq.Matches("^("+strings.Join(patterns, "|")+")$", name)
		}
	}
	return f.State == doctor.Failed || f.State == doctor.Warning && !f.Optional
}

// command runs another command with the env file and further variables. Its error has what that command has printed about it.
func (r *run) command(ctx context.Context, variables []string, args ...string) (output string, err error) {
	var stdout, stderr strings.Builder
	if r.Execute(ctx, append(args, "--env-file", r.envFile), slices.Concat(r.Environ, variables), &stdout, &stderr) != 0 {
		err = errors.New(strings.TrimSpace(strings.ReplaceAll(stderr.String(), "fencerider: ", "")))
	}
	return strings.TrimSpace(stdout.String()), err
}

func (r *run) createNamespaces(ctx context.Context) error {
	if err := r.createNamespace(ctx, r.settings.Namespace); err != nil || r.secondNamespace == "" {
		return err
	}
	return r.createNamespace(ctx, r.secondNamespace)
}

// createNamespace creates a namespace only once: in a Valkey that has lost its data, init would give out the same tokens
// again. The file "namespaces" remembers it for a deployment without a registry.
func (r *run) createNamespace(ctx context.Context, name string) error {
	variable := []string{config.Prefix + "NAMESPACE=" + name}
	listed, _ := readFile(r.path("namespaces")) // a new directory has none
	isListed := slices.Contains(strings.Split(config.Text(listed), "\n"), name)
	exists, err := r.hasNamespace(ctx, name)
	isRegistered := false
	if err == nil && !exists && !isListed && r.couchdb.isGiven() {
		isRegistered, err = r.couch.RegistryKnows(ctx, r.settings.RegistryDatabase, name)
	}
	switch {
	case err != nil:
		return err
	case exists:
		r.log.Say("namespace %s: unchanged", name)
	case isListed:
		return fmt.Errorf("the namespace %s has existed, and Valkey lacks it, so the setup does not create it. If Valkey has lost it, run: "+
			"%s fencerider recover --env-file %s --reason lost", name, variable[0], quoted(r.envFile))
	case isRegistered:
		return fmt.Errorf("the namespace %s has existed: the registry knows it, and this Valkey does not. If another deployment uses it, choose "+
			"another with --set FENCERIDER_NAMESPACE=fencerider-NAME. If this Valkey has lost it, see docs/recovery.md", name)
	default:
		create := func() error {
			_, err := r.command(ctx, variable, "init", "--epoch", cmp.Or(r.epoch, "1"))
			return err
		}
		if err := r.log.Make(create, "namespace %s was created", name); err != nil {
			return fmt.Errorf("%w\nthe namespace %s was not created", err, name)
		}
	}
	if isListed {
		return nil
	}
	return r.log.Do(func() error { return appendLines(r.path("namespaces"), name) })
}

// hasNamespace asks Valkey. A dry run has not created the sidecars' user, so it asks as the administrator.
func (r *run) hasNamespace(ctx context.Context, name string) (bool, error) {
	login := r.store.user
	if r.DryRun && r.store.plan != nil && r.store.plan.IsUsed() {
		login = r.store.admin
	} else if r.DryRun && !r.store.isPrepared {
		return false, nil // this Valkey is new, and a look at a key would make the real run take it for a used one
	}
	store, err := valkeystore.Open(valkeystore.Options{
		URL: r.store.URL.String(), TLS: r.store.TLS, Username: login.Name, Password: login.Password,
		Namespace: name, StarIntelPrefix: r.settings.StarIntelPrefix, AllowVolatile: true,
	})
	if err != nil {
		return false, err
	}
	defer store.Close()
	if _, err = store.Shards(ctx); err == nil || errors.Is(err, leaseclient.ErrNotMade) {
		return err == nil, nil
	}
	problem := r.store.Explain(ctx, err)
	return false, fmt.Errorf("cannot read the namespace %s: %s; %s", name, problem.Cause, problem.Remedy)
}
