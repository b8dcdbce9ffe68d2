package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	osexec "os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"go.uber.org/zap"

	"github.com/starintel/fencerider/cmd/fencerider/internal/app"
	"github.com/starintel/fencerider/cmd/fencerider/internal/child"
	"github.com/starintel/fencerider/cmd/fencerider/internal/dev"
	"github.com/starintel/fencerider/cmd/fencerider/internal/usage"
	"github.com/starintel/fencerider/config"
	"github.com/starintel/fencerider/leaseclient/retry"
	"github.com/starintel/fencerider/proxy"
)

// The backoff before a worker is restarted grows from restartBackoffFirst to restartBackoffMax. It
// is reset once the worker has run for restartBackoffResetAfter.
const (
	restartBackoffFirst      = time.Second
	restartBackoffMax        = 30 * time.Second
	restartBackoffResetAfter = time.Minute
)

// killWait is how long a sidecar that is shutting down waits for its worker to exit after SIGKILL.
const killWait = 5 * time.Second

// exitStatusError makes the command exit with the given status, without printing an error message.
type exitStatusError struct{ status int }

func (e *exitStatusError) Error() string {
	return fmt.Sprintf("the worker exited with status %d", e.status)
}

// These are the exit codes that shells use for a command that isn't executable or isn't found.
const (
	exitNotExecutable = 126
	exitNoCommand     = 127
)

// settings converts the identity flags that were set into FENCERIDER_LEASE_* settings, as
// NAME=value pairs.
func (i *identityFlags) settings() []string {
	var out []string
	for _, v := range [...]struct{ setting, value string }{
		{"TENANT_ID", i.TenantID}, {"PROGRAM_ID", i.ProgramID}, {"TARGET_NAMESPACE", i.TargetNamespace}, {"TARGET_ID", i.TargetID},
		{"ACTOR_NAME", i.ActorName}, {"WORKFLOW_NAME", i.WorkflowName}, {"OPERATION_CLASS", i.OperationClass},
	} {
		if v.value != "" {
			out = append(out, config.Prefix+"LEASE_"+v.setting+"="+v.value)
		}
	}
	return out
}

// sidecarFlags are the flags of commands that run a sidecar.
type sidecarFlags struct {
	id      identityFlags
	policy  string
	observe bool
}

func (s *sidecarFlags) register(f *pflag.FlagSet) {
	f.SortFlags = false // List the identity flags last in --help, because queue workers don't need them.
	f.StringVar(&s.policy, "policy", "", "policy file; overrides "+config.Prefix+"POLICY_FILE")
	f.BoolVar(&s.observe, "observe", false, "refuse no writes, and only report what would be refused")
	s.id.register(f)
	f.Lookup("target").Usage = "hold the lease of this fixed key for the whole worker; write {any:TEXT} for a URL or other free text"
}

// settings converts the flags that were set into the settings that they override, as NAME=value
// pairs.
func (s *sidecarFlags) settings() []string {
	out := s.id.settings()
	if s.policy != "" {
		out = append(out, config.Prefix+"POLICY_FILE="+s.policy)
	}
	if s.observe {
		out = append(out, config.Prefix+"MODE=observe")
	}
	return out
}

// supervisor runs a sidecar together with its worker, which is a child process. It implements
// `fencerider exec` and `fencerider dev`.
type supervisor struct {
	sidecarFlags
	grace   time.Duration
	restart bool
	// console replaces the log under `fencerider dev`, and is nil otherwise.
	console *dev.Console
	// environ returns the worker's environment. bound is a copy of the settings that contains the
	// ports that the sidecar's listeners actually bound.
	environ func(bound *config.Config, command []string) []string
}

func (w *supervisor) register(f *pflag.FlagSet) {
	f.DurationVar(&w.grace, "grace", 10*time.Second, "how long the worker may take to exit after SIGTERM, before it is killed")
	f.BoolVar(&w.restart, "restart", false, "if the lease of the fixed key is lost, reacquire it and restart the worker")
	w.sidecarFlags.register(f)
}

// requireCommandAfterDash requires a worker's command after "--".
func requireCommandAfterDash(cmd *cobra.Command, args []string) error {
	if len(args) == 0 || cmd.ArgsLenAtDash() != 0 {
		return usage.Errorf("%s requires the worker's command after --", cmd.Name())
	}
	return nil
}

// check validates the flags and the command before any connection is opened or lease acquired.
func (w *supervisor) check(cmd *cobra.Command, args []string) error {
	if w.grace <= 0 {
		return usage.Errorf("--grace must be positive")
	}
	return checkExecutable(cmd, args[0])
}

// run runs the sidecar and its worker.
func (w *supervisor) run(cmd *cobra.Command, c *config.Config, args []string) error {
	// A worker that is being stopped must not write under the next lease, or share a lease with its
	// replacement. --restart therefore restarts the whole sidecar. The state file is disabled for
	// the same reason: a sidecar that was killed must not resume its old lease when it starts
	// again.
	c.LeaseOnLoss, c.StateFile, c.WorkerEndsWithSidecar = "stay", "off", true
	signals, stop := forwardedSignals()
	defer stop()
	o := child.Options{Args: args, EventsSocket: filepath.Join(c.SocketDir, "events.sock"), QueueWorker: c.LeaseTargetID == "",
		Grace: w.grace, Signals: signals}
	return runWithRestarts(cmd, w.restart, func() error { return w.runOnce(cmd, c, o) })
}

// execCommand builds `fencerider exec`, which runs a sidecar with its worker as a child process.
func execCommand(environ []string) *cobra.Command {
	w := supervisor{environ: func(bound *config.Config, command []string) []string { return childEnv(environ, command, bound) }}
	cmd := &cobra.Command{
		Use: "exec [flags] -- COMMAND [ARGUMENT...]", Short: "Run a worker and its sidecar as one service",
		Long: "Runs the sidecar, and starts COMMAND as the worker once the sidecar is ready. Requires Linux.\n\n" +
			"With --policy, the sidecar acquires a lease on the key of each job from RabbitMQ. A job that hangs\n" +
			"loses its lease when it times out, but its code may still be running. If that job is blocking other\n" +
			"jobs, the command restarts the worker.\n\n" +
			"With --target, the sidecar instead holds a single lease for the whole worker, as in leader election.\n" +
			"The flag's value is that lease's key. The worker starts once that lease is acquired, with\n" +
			"FENCERIDER_LEASE_ID and FENCERIDER_FENCING_TOKEN in its environment. If the lease is lost, the\n" +
			"worker's process group receives SIGTERM, and then SIGKILL after --grace. Use flags such as --tenant\n" +
			"and --program to tell apart unrelated keys that have the same name. They override the corresponding\n" +
			"FENCERIDER_LEASE_* settings.\n\n" +
			"In the worker's environment, COUCHDB_URL, AMQP_URL and CELERY_BROKER_URL point at the sidecar, with\n" +
			"their database and virtual host unchanged. The command adds FENCERIDER_EVENTS_SOCKET and\n" +
			"FENCERIDER_CONTROL_SOCKET to the worker's environment, and removes the sidecar's own settings from\n" +
			"it.\n\n" +
			"The command exits with the worker's exit code. If one lease covered the whole worker and that lease\n" +
			"was lost, the command exits with 5 instead.\n\n" +
			"See docs/without-a-library.md#a-job-that-hangs and docs/leader-election.md#run-a-worker-with-a-fixed-key.",
		Example: "  fencerider exec --env-file fencerider.env --policy policy.yaml -- ./worker\n" +
			"  fencerider exec --env-file fencerider.env --policy policy.yaml -- celery -A shop worker\n" +
			"  fencerider exec --env-file fencerider.env --target nightly-report -- ./report",
		Args: requireCommandAfterDash,
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := config.Load(slices.Concat(environ, w.settings()))
			if err != nil {
				return err
			}
			if err := w.check(cmd, args); err != nil {
				return err
			}
			if c.LeaseTargetID == "" && c.PolicyFile == "" && c.Mode != "observe" {
				return usage.Errorf("exec requires either --policy (%[1]sPOLICY_FILE) to acquire a lease for each job or write, "+
					"or --target (%[1]sLEASE_TARGET_ID) to hold one fixed key; for a worker that acquires its own leases, "+
					"use `fencerider run`", config.Prefix)
			}
			log, _ := w.logger(cmd, c)
			for _, line := range config.MissingPrefixHints(environ) {
				log.Warn("the worker will not receive an address for CouchDB or RabbitMQ, "+
					"because a setting is missing", zap.String("why", line))
			}
			return w.run(cmd, c, args)
		},
	}
	w.register(cmd.Flags())
	return cmd
}

// checkExecutable checks that the named program can be run. If not, it prints the reason and
// returns the exit status that a shell would use.
func checkExecutable(cmd *cobra.Command, name string) error {
	_, err := osexec.LookPath(name)
	if err == nil {
		return nil
	}
	fmt.Fprintf(cmd.ErrOrStderr(), "fencerider: %s: %v\n", name, errors.Unwrap(err))
	if errors.Is(err, osexec.ErrNotFound) || errors.Is(err, os.ErrNotExist) {
		return &exitStatusError{exitNoCommand}
	}
	return &exitStatusError{exitNotExecutable}
}

// forwardedSignals subscribes to the signals that are forwarded to a worker.
func forwardedSignals() (signals chan os.Signal, stop func()) {
	usesHangup.Store(true)
	signals = make(chan os.Signal, 8)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGUSR1, syscall.SIGUSR2, syscall.SIGWINCH)
	return signals, func() { signal.Stop(signals) }
}

// runWithRestarts calls runOnce to run a worker. If restart is set, it calls runOnce again, with
// exponential backoff, whenever the worker was stopped because its lease was lost.
func runWithRestarts(cmd *cobra.Command, restart bool, runOnce func() error) error {
	pauses := retry.Backoff{First: restartBackoffFirst, Max: restartBackoffMax}
	for {
		began := time.Now()
		err := runOnce()
		if !restart || !errors.Is(err, child.ErrLeaseLost) || cmd.Context().Err() != nil {
			return err
		}
		if time.Since(began) > restartBackoffResetAfter {
			pauses.Reset()
		}
		pause := pauses.Next().Round(100 * time.Millisecond)
		fmt.Fprintf(cmd.ErrOrStderr(), "fencerider: %v; restarting in %v\n", err, pause)
		if !retry.Sleep(cmd.Context(), pause) {
			return err
		}
	}
}

// logger returns the logger and its adjustable level. Under `fencerider dev`, the logger writes to
// the console.
func (w *supervisor) logger(cmd *cobra.Command, c *config.Config) (*zap.Logger, *zap.AtomicLevel) {
	log, level := newLogger(c, cmd.ErrOrStderr())
	if w.console != nil {
		log = w.console.Logger(level)
	}
	return log, level
}

// runOnce starts a sidecar and its worker, and shuts the sidecar down when the worker exits.
func (w *supervisor) runOnce(cmd *cobra.Command, c *config.Config, o child.Options) error {
	log, _ := w.logger(cmd, c)
	defer func() { _ = log.Sync() }()
	o.Logger = log.With(zap.Strings("command", o.Args[:1]))
	// Kill leftover processes of a previous worker before the sidecar starts accepting writes.
	if err := child.KillOrphans(o.EventsSocket, o.Logger); err != nil {
		return err
	}
	// Detach the sidecar from the command's context, so that it keeps serving until the worker has
	// exited, even after a signal.
	serving, stop := context.WithCancel(context.WithoutCancel(cmd.Context()))
	defer stop()
	watching, gone := context.WithCancelCause(serving)
	ended := make(chan error, 1)
	worker, started := make(chan struct{}), make(chan struct{})
	workerStarted := make(chan struct{})
	o.OnStart = sync.OnceFunc(func() { close(workerStarted) })
	opts := app.RunOptions{Console: w.console, Child: proxy.Child{Started: workerStarted, Exited: worker, GracePeriod: o.Grace + killWait}}
	opts.Child.Stopping = cmd.Context().Done()
	opts.Logger, opts.Level = w.logger(cmd, c)
	opts.LogQueue = queueOf(cmd.ErrOrStderr())
	opts.Child.Start = func(addr func(name string) string) {
		bound := *c
		bound.CouchListen, bound.AMQPListen = withPort(c.CouchListen, addr("couch")), withPort(c.AMQPListen, addr("amqp"))
		bound.AdminListen = cmp.Or(addr("admin"), c.AdminListen)
		o.Env = w.environ(&bound, o.Args)
		warnAboutBypasses(log, c, o.Env, o.Args)
		close(started)
	}
	go func() {
		err := runSidecar(serving, c, opts)
		gone(errors.Join(errors.New("the sidecar stopped"), err))
		ended <- err
	}()
	var status int
	var err error
	// Start the worker only after this sidecar has bound its sockets. Until then, another sidecar
	// may be listening on them, and the worker would run under that sidecar's lease.
	select {
	case <-started:
		status, err = child.Run(watching, o)
	case <-watching.Done():
		err = context.Cause(watching)
	}
	close(worker)
	stop()
	sidecar := <-ended
	switch {
	case errors.Is(err, context.Canceled) && sidecar == nil:
		// A signal stopped the sidecar before the worker was started, which isn't an error.
		return nil
	case sidecar != nil && !errors.Is(err, child.ErrLeaseLost):
		return sidecar
	case err != nil:
		return err
	case status != 0:
		return &exitStatusError{status}
	}
	return nil
}

// withPort returns the configured listen address with its port replaced by the port that was
// actually bound. The configured host is preserved, because a TLS certificate may be issued for
// that name.
func withPort(setting, bound string) string {
	host, _, _ := net.SplitHostPort(setting)
	_, port, _ := net.SplitHostPort(bound)
	return net.JoinHostPort(host, port)
}

// isEphemeralPort reports whether a listen address uses port 0, which lets the kernel choose the
// port.
func isEphemeralPort(setting string) bool {
	_, port, _ := net.SplitHostPort(setting)
	return strings.Trim(port, "0") == ""
}
