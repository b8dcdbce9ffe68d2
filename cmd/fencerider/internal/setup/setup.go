// Package setup sets a deployment up: a directory with passwords, settings and the operator's API key, a user at each server,
// dead letters and the namespace. The running sidecar calls none of it.
//
// All checks come before the first change, and only read. Each change adds to what is there, and is safe to repeat. The
// packages valkey, couchdb and rabbitmq have the changes of one server each.
//
// At its end, the setup prints those findings of doctor that need an action. It leaves out optional protection, such as the
// guard, and the queues and exchanges that the workers have yet to declare.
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
	"github.com/starintel/fencerider/proxy/display"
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
	// markerFile is the file that makes a repetition fail.
	markerFile string
	// Other is the failure of a later step, or nil.
	Other error
}

func (e *UnsavedError) Error() string {
	var text strings.Builder
	isHidden := false
	for _, file := range e.files {
		isHidden = isHidden || file.IsUnreadable
		if file.IsUnreadable && file.WasPrinted {
			fmt.Fprintf(&text, "This user cannot read all of %s, so the setup cannot see whether you have added its lines.\n"+
				"If you have, one step is left: restart Valkey, or remove %s. Then run the same command again. "+
				"Do not add the lines twice, or Valkey does not start.\nIf you have not: ", file.File, e.markerFile)
		}
		fmt.Fprintf(&text, "Valkey has the changes only until its restart. %s is unchanged, since %s. Add these lines to it:\n\n%s\n\n",
			file.File, file.Reason, strings.Join(file.Lines, "\n"))
		if file.EnablesAppendOnly {
			text.WriteString("If Valkey restarts before you add them, first run `CONFIG SET appendonly yes`, and wait until INFO shows\n" +
				"aof_rewrite_in_progress:0, aof_rewrite_scheduled:0 and aof_last_bgrewrite_status:ok.\n" +
				"Otherwise its next start loads an outdated file, and loses all later writes.\n")
		}
	}
	if isHidden {
		fmt.Fprintf(&text, "This user cannot check that file. So with the lines in it, restart Valkey, or remove %s. ", e.markerFile)
	}
	text.WriteString("Then run the same command again.")
	return text.String()
}

// runner is one setup.
type runner struct {
	Options
	Process
	log     change.Log
	envFile string
	// secrets has the content of each file with a secret. That of a missing file is new.
	secrets map[string]string
	draft   envDraft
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
		wanted couchdb.Spec
		access couchdb.Access
	}
	broker struct {
		rabbitmq.Broker
		address diagnose.Server
		wanted  rabbitmq.Spec
		found   rabbitmq.CheckResult
	}
	units          []unitFile
	newDirectories []string
	closers        []func()
}

// Run sets a deployment up. An error before the first change is a [usage.Error].
func Run(ctx context.Context, o Options, p Process) error {
	r := &runner{Options: o, Process: p, log: change.Log{Out: p.Stdout, DryRun: o.DryRun}}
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

// runSteps runs steps up to the first error.
func runSteps(ctx context.Context, all ...func(context.Context) error) error {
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

func (r *runner) inspect(ctx context.Context) (err error) {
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
	return runSteps(ctx, r.checkDirectory, r.readSecrets, r.planSettings, r.checkPolicy, r.checkValkey, r.checkCouchDB, r.checkRabbitMQ)
}

// prepare writes the passwords first, so that a repetition after a failure finds those that the servers have got.
func (r *runner) prepare(ctx context.Context) error {
	return runSteps(ctx, r.createSecrets, r.writePolicy, r.writeSettings, r.createOperatorKey, r.createOperatorShell,
		r.prepareValkey, r.prepareCouchDB, r.prepareRabbitMQ, r.createNamespaces)
}

func (r *runner) finish(ctx context.Context) error {
	if r.DryRun {
		r.log.Printf("nothing was changed")
		return nil
	}
	args := []string{"doctor", "--json"}
	for _, name := range r.databases {
		args = append(args, "--database", name)
	}
	output, failure := r.runSubcommand(ctx, nil, args...)
	var found []doctor.Finding
	if json.Unmarshal([]byte(output), &found) != nil {
		return fmt.Errorf("doctor has not run: %w", failure)
	}
	counts := map[doctor.State]int{}
	var optional int
	for _, f := range found {
		switch {
		case r.needsAction(f):
			counts[f.State]++
			fmt.Fprint(r.Stdout, f.Lines())
		case f.State == doctor.Warning:
			optional++
		}
	}
	fmt.Fprintf(r.Stdout, "doctor: %d failed, %d warnings that need an action; `fencerider doctor` lists all findings, with %d optional warnings\n",
		counts[doctor.Failed], counts[doctor.Warning], optional)
	r.log.Printf("for commands such as status and why, first run: . %s", display.ShellWord(r.path("operator.sh")))
	if failure != nil {
		return ErrDoctor
	}
	if r.store.unsaved == nil {
		fmt.Fprintf(r.Stdout, "next, observe your worker: fencerider exec --env-file %s --observe -- COMMAND\n", display.ShellWord(r.envFile))
	}
	return nil
}

// needsAction leaves out optional protection, and the missing queues and exchanges that the sidecars' user may declare.
func (r *runner) needsAction(f doctor.Finding) bool {
	for kind, patterns := range map[string][]string{"rabbitmq: queue ": r.queues, "rabbitmq: exchange ": r.exchanges} {
		if name, isName := strings.CutPrefix(f.Check, kind); isName && patterns != nil {
			f.Optional, _ = rabbitmq.Matches("^("+strings.Join(patterns, "|")+")$", name)
		}
	}
	return f.State == doctor.Failed || f.State == doctor.Warning && !f.Optional
}

// runSubcommand runs another command with the env file and further variables. Its error has what that command has printed about it.
func (r *runner) runSubcommand(ctx context.Context, variables []string, args ...string) (output string, err error) {
	var stdout, stderr strings.Builder
	if r.Execute(ctx, append(args, "--env-file", r.envFile), slices.Concat(r.Environ, variables), &stdout, &stderr) != 0 {
		err = errors.New(strings.TrimSpace(strings.ReplaceAll(stderr.String(), "fencerider: ", "")))
	}
	return strings.TrimSpace(stdout.String()), err
}
