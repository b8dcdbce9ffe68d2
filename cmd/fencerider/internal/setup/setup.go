// Package setup implements `fencerider setup`, which prepares a deployment. The command writes
// passwords, settings and the operator's API key to a directory, creates a user for the sidecars on
// each server, configures dead-letter queues, and creates the namespace. A running sidecar never
// calls this package.
//
// All checks are read-only and run before the first change. Every change is idempotent and only
// adds to what already exists. The subpackages valkey, couchdb and rabbitmq each make the changes
// for one server.
//
// Finally, the command runs `fencerider doctor` and prints the findings that require action. It
// omits warnings about optional protection, such as the guard, and about queues and exchanges that
// the workers haven't declared yet.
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

// Process provides the environment, output streams and callbacks that [Run] needs from the calling
// program.
type Process struct {
	Environ        []string
	Stdout, Stderr io.Writer
	// Execute runs another fencerider subcommand and returns its exit code.
	Execute func(ctx context.Context, args, environ []string, stdout, stderr io.Writer) int
	// WorkerEnv rewrites a worker's environment variables so that the worker connects to its
	// sidecar, as `fencerider exec` does.
	WorkerEnv func(environ, command []string, c *config.Config) []string
}

// ErrDoctor means that setup completed, but the final `fencerider doctor` run reported a failed
// check. That check has already been printed.
var ErrDoctor = errors.New("a check of `fencerider doctor` failed")

// UnsavedError means that some changes couldn't be saved to Valkey's configuration files and would
// be lost when Valkey restarts. Its message lists the lines that the operator must add.
type UnsavedError struct {
	files []valkey.Unsaved
	// markerFile is the path of the file that records the unsaved changes, so that running setup
	// again keeps failing until they are saved.
	markerFile string
	// Other is the error from a later setup step, or nil if all later steps succeeded.
	Other error
}

func (e *UnsavedError) Error() string {
	var text strings.Builder
	isHidden := false
	for _, file := range e.files {
		isHidden = isHidden || file.IsUnreadable
		if file.IsUnreadable && file.WasPrinted {
			fmt.Fprintf(&text, "Setup cannot read %s or a file that it includes, "+
				"so it cannot tell whether you have added the lines below.\n"+
				"If you have added them, restart Valkey or delete %s, then run the same command again. "+
				"Do not add the lines twice, or Valkey will not start.\nIf you have not added them: ", file.File, e.markerFile)
		}
		fmt.Fprintf(&text, "Valkey will lose these changes when it restarts. %s was not updated, because %s. "+
			"Add these lines to that file:\n\n%s\n\n",
			file.File, file.Reason, strings.Join(file.Lines, "\n"))
		if file.EnablesAppendOnly {
			text.WriteString("If Valkey restarts before you add the lines, " +
				"first run `CONFIG SET appendonly yes` and wait until INFO shows\n" +
				"aof_rewrite_in_progress:0, aof_rewrite_scheduled:0 and aof_last_bgrewrite_status:ok.\n" +
				"Otherwise Valkey will load an outdated append-only file at its next start, and lose all newer writes.\n")
		}
	}
	if isHidden {
		fmt.Fprintf(&text, "Setup cannot read that file to check it, so after adding the lines, restart Valkey or delete %s. ",
			e.markerFile)
	}
	text.WriteString("Then run the same command again.")
	return text.String()
}

// runner holds the state of one run of `fencerider setup`.
type runner struct {
	Options
	Process
	log     change.Log
	envFile string
	// secrets maps the name of each secret file to its content. If a file doesn't exist yet, its
	// entry is a newly generated secret.
	secrets map[string]string
	draft   envDraft
	// settings is the configuration that the sidecars will use once setup has written the env file.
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
	targets        []passwordTarget
	newDirectories []string
	closers        []func()
}

// Run performs `fencerider setup`. If it fails before making any change, the error is a
// [usage.Error].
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
	if r.AddWorkerPassword {
		return r.addWorkerPassword(ctx)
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

// runSteps runs the steps in order, and stops at the first error or when ctx is cancelled.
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
	r.envFile = r.path(cmp.Or(r.envName, defaultEnvName))
	if r.AddWorkerPassword {
		return r.planWorkerPassword(ctx)
	}
	if r.systemd != "" {
		return r.planUnits(ctx)
	}
	return runSteps(ctx, r.checkDirectory, r.readSecrets, r.planSettings, r.checkPolicy, r.checkValkey, r.checkCouchDB, r.checkRabbitMQ)
}

// prepare makes all changes. It writes the password files first, so that a rerun after a failure
// uses the same passwords that the servers already received.
func (r *runner) prepare(ctx context.Context) error {
	return runSteps(ctx, r.createSecrets, r.writePolicy, r.writeSettings, r.createOperatorKey, r.writeOperatorShell,
		r.prepareValkey, r.prepareCouchDB, r.prepareRabbitMQ, r.createNamespaces)
}

func (r *runner) finish(ctx context.Context) error {
	if r.DryRun {
		err := r.reportOpenPorts(r.settings)
		r.log.Printf("nothing was changed")
		return err
	}
	args := []string{"doctor", "--json"}
	for _, name := range r.databases {
		args = append(args, "--database", name)
	}
	output, failure := r.runSubcommand(ctx, nil, args...)
	var found []doctor.Finding
	if json.Unmarshal([]byte(output), &found) != nil {
		return fmt.Errorf("cannot run `fencerider doctor`: %w", failure)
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
	fmt.Fprintf(r.Stdout, "doctor: %d failed, %d warnings that need action; "+
		"run `fencerider doctor` to see all findings, including %d optional warnings\n",
		counts[doctor.Failed], counts[doctor.Warning], optional)
	r.log.Printf("to use commands such as `fencerider status`, first load this deployment into your shell: . %s",
		display.ShellWord(r.path(operatorFile)))
	if failure != nil {
		return ErrDoctor
	}
	if r.store.unsaved == nil {
		fmt.Fprintf(r.Stdout, "next, run your worker in observe mode: fencerider exec --env-file %s --observe -- COMMAND\n",
			display.ShellWord(r.envFile))
	}
	return nil
}

// reportOpenPorts prints doctor's finding about open ports, for a run that doesn't end with doctor.
// It returns [ErrDoctor] if a port is open, except in a dry run.
func (r *runner) reportOpenPorts(c *config.Config) error {
	if !isOpen(c) {
		return nil
	}
	fmt.Fprint(r.Stdout, openPorts(c, closingCommand(r.Dir, filepath.Base(r.envFile), r.systemd)).Lines())
	return r.log.Do(func() error { return ErrDoctor })
}

// needsAction reports whether a doctor finding requires the operator to act. Failures and warnings
// do, with two exceptions: warnings about optional protection, and warnings about a missing queue
// or exchange that the sidecars' user is allowed to declare.
func (r *runner) needsAction(f doctor.Finding) bool {
	for kind, patterns := range map[string][]string{"rabbitmq: queue ": r.queues, "rabbitmq: exchange ": r.exchanges} {
		if name, isName := strings.CutPrefix(f.Check, kind); isName && patterns != nil {
			f.Optional, _ = rabbitmq.Matches("^("+strings.Join(patterns, "|")+")$", name)
		}
	}
	return f.State == doctor.Failed || f.State == doctor.Warning && !f.Optional
}

// runSubcommand runs another fencerider subcommand with the deployment's env file and the given
// extra environment variables. If the subcommand fails, the error contains its stderr.
func (r *runner) runSubcommand(ctx context.Context, variables []string, args ...string) (output string, err error) {
	var stdout, stderr strings.Builder
	if r.Execute(ctx, append(args, "--env-file", r.envFile), slices.Concat(r.Environ, variables), &stdout, &stderr) != 0 {
		err = errors.New(strings.TrimSpace(strings.ReplaceAll(stderr.String(), "fencerider: ", "")))
	}
	return strings.TrimSpace(stdout.String()), err
}
