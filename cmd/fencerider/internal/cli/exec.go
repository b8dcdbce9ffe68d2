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

// The pause before a worker's restart grows from restartBackoffFirst to restartBackoffMax. It is reset after the worker has run for restartBackoffResetAfter.
const (
	restartBackoffFirst      = time.Second
	restartBackoffMax        = 30 * time.Second
	restartBackoffResetAfter = time.Minute
)

// killWait is how long the sidecar's shutdown waits for a worker that was killed.
const killWait = 5 * time.Second

// exitStatusError makes the command exit with a status, without a message.
type exitStatusError struct{ status int }

func (e *exitStatusError) Error() string {
	return fmt.Sprintf("the worker exited with status %d", e.status)
}

// The exit codes of a shell for a command that cannot be run.
const (
	exitNotExecutable = 126
	exitNoCommand     = 127
)

// settings returns the given flags as the settings that they override.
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
	f.SortFlags = false // a queue worker needs none of the identity flags, so they come last
	f.StringVar(&s.policy, "policy", "", "policy file, instead of "+config.Prefix+"POLICY_FILE")
	f.BoolVar(&s.observe, "observe", false, "let every write pass, and say what would be refused")
	s.id.register(f)
	f.Lookup("target").Usage = "one fixed key for the whole worker, {any:TEXT} for any text; the next six flags complete its identity"
}

// settings returns the given flags as the settings that they override.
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

// supervisor is a worker that runs as the child of its sidecar.
type supervisor struct {
	sidecarFlags
	grace   time.Duration
	restart bool
	// console is set under dev.
	console *dev.Console
	// environ returns the worker's environment, from settings with the addresses that the listeners have got.
	environ func(bound *config.Config, command []string) []string
}

func (w *supervisor) register(f *pflag.FlagSet) {
	f.DurationVar(&w.grace, "grace", 10*time.Second, "how long the command may take to exit after SIGTERM")
	f.BoolVar(&w.restart, "restart", false, "if the fixed key is lost, acquire it again and restart the command")
	w.sidecarFlags.register(f)
}

// requireCommandAfterDash requires a worker's command after "--".
func requireCommandAfterDash(cmd *cobra.Command, args []string) error {
	if len(args) == 0 || cmd.ArgsLenAtDash() != 0 {
		return usage.Errorf("%s needs a command behind --", cmd.Name())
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
	// A dying worker must not write under the next lease, nor beside the next worker under the same lease. So --restart
	// restarts the whole sidecar, and a sidecar that was killed does not resume its lease.
	c.LeaseOnLoss, c.StateFile, c.WorkerEndsWithSidecar = "stay", "off", true
	signals, stop := forwardedSignals()
	defer stop()
	o := child.Options{Args: args, EventsSocket: filepath.Join(c.SocketDir, "events.sock"), QueueWorker: c.LeaseTargetID == "", Grace: w.grace, Signals: signals}
	return runWithRestarts(cmd, w.restart, func() error { return w.runOnce(cmd, c, o) })
}

// execCommand is a sidecar with its worker as a child.
func execCommand(environ []string) *cobra.Command {
	w := supervisor{environ: func(bound *config.Config, command []string) []string { return childEnv(environ, command, bound) }}
	cmd := &cobra.Command{
		Use: "exec [flags] -- COMMAND [ARGUMENT...]", Short: "Run a worker and its sidecar as one service",
		Long: "Runs the sidecar, and starts a queue worker when the sidecar is ready. The policy gives each job\n" +
			"the lease of its key. The worker is restarted if other jobs wait for a lost job that may still run.\n\n" +
			"With --target, the whole worker holds one fixed key instead, until it exits. It starts when that\n" +
			"lease is held, and gets FENCERIDER_LEASE_ID and FENCERIDER_FENCING_TOKEN. When the lease is lost,\n" +
			"its process group gets SIGTERM, and SIGKILL after --grace. The flags of an identity replace the\n" +
			"settings FENCERIDER_LEASE_... of the same names.\n\n" +
			"The worker finds COUCHDB_URL, AMQP_URL, CELERY_BROKER_URL, FENCERIDER_EVENTS_SOCKET and\n" +
			"FENCERIDER_CONTROL_SOCKET in its environment, and none of the sidecar's settings. Its addresses keep\n" +
			"their database and virtual host. The exit status is the worker's, or 5 if the fixed key was lost.",
		Example: "  fencerider exec --env-file fencerider.env --policy policy.yaml -- celery -A shop worker\n" +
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
				return usage.Errorf("exec needs a lease: give --target (%[1]sLEASE_TARGET_ID), "+
					"or --policy (%[1]sPOLICY_FILE) where leases come with messages and writes; "+
					"a worker that acquires its leases itself can run beside `fencerider run`", config.Prefix)
			}
			log, _ := w.logger(cmd, c)
			for _, line := range config.MissingPrefixHints(environ) {
				log.Warn("the worker gets no address of one of its servers", zap.String("why", line))
			}
			return w.run(cmd, c, args)
		},
	}
	w.register(cmd.Flags())
	return cmd
}

// checkExecutable returns a shell's error for a command that cannot be run.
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
	signals = make(chan os.Signal, 8)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGUSR1, syscall.SIGUSR2, syscall.SIGWINCH)
	return signals, func() { signal.Stop(signals) }
}

// runWithRestarts runs a worker. If restart is set, it runs the worker again after each lost lease.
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

// logger returns a log and its level. Under dev the console takes the place of the log.
func (w *supervisor) logger(cmd *cobra.Command, c *config.Config) (*zap.Logger, *zap.AtomicLevel) {
	log, level := newLogger(c, cmd.ErrOrStderr())
	if w.console != nil {
		log = w.console.Logger(level)
	}
	return log, level
}

// runOnce runs one sidecar, and its worker until that exits.
func (w *supervisor) runOnce(cmd *cobra.Command, c *config.Config, o child.Options) error {
	log, _ := w.logger(cmd, c)
	defer func() { _ = log.Sync() }()
	o.Logger = log.With(zap.Strings("command", o.Args[:1]))
	// Orphans must be gone before the listeners accept writes.
	if err := child.KillOrphans(o.EventsSocket, o.Logger); err != nil {
		return err
	}
	// The sidecar outlives the worker, however the worker exits.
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
		gone(errors.Join(errors.New("the sidecar ended"), err))
		ended <- err
	}()
	var status int
	var err error
	// Until this sidecar has its sockets, another sidecar may listen there. The worker would then start under that sidecar's
	// lease.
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
		// A signal has stopped the sidecar before the worker started.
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

// withPort puts the port that a listener has got into its setting. The host stays, since a certificate may name it.
func withPort(setting, bound string) string {
	host, _, _ := net.SplitHostPort(setting)
	_, port, _ := net.SplitHostPort(bound)
	return net.JoinHostPort(host, port)
}

// isEphemeralPort reports whether the setting of a listener leaves its port to the kernel.
func isEphemeralPort(setting string) bool {
	_, port, _ := net.SplitHostPort(setting)
	return strings.Trim(port, "0") == ""
}
