package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	osexec "os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"go.uber.org/zap"

	"github.com/starintel/fencerider/config"
	"github.com/starintel/fencerider/leaseclient/retry"
	"github.com/starintel/fencerider/proxy"
	"github.com/starintel/fencerider/proxy/child"
)

// Pauses between two lives of a worker that is started again, and how long one must
// have lived for the next pause to be short.
const (
	againFirst = time.Second
	againMax   = 30 * time.Second
	againSound = time.Minute
)

// afterGrace is how long a worker that was killed may take to be gone before the end of
// the sidecar goes on without it.
const afterGrace = 5 * time.Second

// statusError carries a worker's exit status out.
type statusError struct{ status int }

func (e *statusError) Error() string { return fmt.Sprintf("the worker ended with status %d", e.status) }

// What shells say of a command that cannot be run.
const (
	exitNotExecutable = 126
	exitNoCommand     = 127
)

// settings are the flags that were given, as the settings that they override.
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

// execCommand is a sidecar with its worker as a child.
func execCommand(environ []string) *cobra.Command {
	var grace time.Duration
	var restart bool
	var id identityFlags
	cmd := &cobra.Command{
		Use: "exec [flags] -- COMMAND [ARGUMENT...]", Short: "Run the sidecar and, while the lease is held, a worker",
		Long: "Runs the sidecar, and starts the command when the lease of FENCERIDER_LEASE_... or of the flags\n" +
			"is held. When the lease is lost, the command's whole process group gets SIGTERM, and SIGKILL\n" +
			"after the grace. When the command has ended, the lease is released.\n\n" +
			"The command finds COUCHDB_URL, AMQP_URL, FENCERIDER_LEASE_ID, FENCERIDER_FENCING_TOKEN,\n" +
			"FENCERIDER_EVENTS_SOCKET and FENCERIDER_CONTROL_SOCKET in its environment, and none of the\n" +
			"sidecar's settings. The exit status is that of the command; 5 says that the lease was lost.\n\n" +
			"With a policy file and without a target, the command starts when the sidecar is ready. Its\n" +
			"leases then come with its messages and writes. It is restarted when a lost job may still run in\n" +
			"it and other jobs wait for that.",
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 || cmd.ArgsLenAtDash() != 0 {
				return &usageError{errors.New("exec needs a command behind --")}
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := config.Load(append(slices.Clone(environ), id.settings()...))
			if err != nil {
				return err
			}
			// Before anything is connected or held.
			if err := canRun(cmd, args[0]); err != nil {
				return err
			}
			if c.LeaseTargetID == "" && c.PolicyFile == "" {
				return &usageError{fmt.Errorf("exec needs a lease: set %[1]sLEASE_TARGET_ID and what belongs to it, or %[1]sPOLICY_FILE where leases come with messages and writes; a worker that acquires its leases itself can run beside `fencerider run`", config.Prefix)}
			}
			if grace <= 0 {
				return &usageError{errors.New("--grace must be positive")}
			}
			// A worker that is not quite dead must not write under the next lease, nor under
			// the same one beside the next worker: with --restart it is the whole sidecar that
			// starts over, and one that was killed leaves its lease to run out.
			c.LeaseOnLoss, c.StateFile, c.WorkerEnds = "stay", "off", true
			signals, stop := passed()
			defer stop()
			o := child.Options{Args: args, Env: childEnv(environ, c), Events: filepath.Join(c.SocketDir, "events.sock"), Grace: grace, Signals: signals}
			o.Queue = c.LeaseTargetID == ""
			return lives(cmd, restart, func() error { return withChild(cmd, c, o) })
		},
	}
	id.register(cmd.Flags())
	cmd.Flags().DurationVar(&grace, "grace", 10*time.Second, "how long the command may take to end after SIGTERM")
	cmd.Flags().BoolVar(&restart, "restart", false, "acquire the lease anew and start the command again after the lease was lost")
	return cmd
}

// canRun says of a command that is not there what a shell would say.
func canRun(cmd *cobra.Command, name string) error {
	_, err := osexec.LookPath(name)
	if err == nil {
		return nil
	}
	fmt.Fprintf(cmd.ErrOrStderr(), "fencerider: %s: %v\n", name, errors.Unwrap(err))
	if errors.Is(err, osexec.ErrNotFound) || errors.Is(err, os.ErrNotExist) {
		return &statusError{exitNoCommand}
	}
	return &statusError{exitNotExecutable}
}

// passed are the signals that a worker gets from the process that runs it.
func passed() (signals chan os.Signal, stop func()) {
	signals = make(chan os.Signal, 8)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGUSR1, syscall.SIGUSR2, syscall.SIGWINCH)
	return signals, func() { signal.Stop(signals) }
}

// lives runs a worker, and again whenever its lease was lost where restart says so.
func lives(cmd *cobra.Command, restart bool, live func() error) error {
	pauses := retry.Backoff{First: againFirst, Max: againMax}
	for {
		began := time.Now()
		err := live()
		if !restart || !errors.Is(err, child.ErrLost) || cmd.Context().Err() != nil {
			return err
		}
		if time.Since(began) > againSound {
			pauses.Reset()
		}
		pause := pauses.Next().Round(100 * time.Millisecond)
		fmt.Fprintf(cmd.ErrOrStderr(), "fencerider: %v; again in %v\n", err, pause)
		if !retry.Sleep(cmd.Context(), pause) {
			return err
		}
	}
}

// withChild runs one sidecar with one life of its worker.
func withChild(cmd *cobra.Command, c *config.Config, o child.Options) error {
	log, _, err := newLogger(c, cmd.ErrOrStderr())
	if err != nil {
		return err
	}
	defer func() { _ = log.Sync() }()
	o.Logger = log.With(zap.Strings("command", o.Args[:1]))
	// Before anybody can write.
	if err := child.EndOrphans(o.Events, o.Logger); err != nil {
		return err
	}
	// The sidecar outlives the worker, whatever ends the worker.
	serving, stop := context.WithCancel(context.WithoutCancel(cmd.Context()))
	defer stop()
	watching, gone := context.WithCancelCause(serving)
	ended := make(chan error, 1)
	worker, started := make(chan struct{}), make(chan struct{})
	go func() {
		err := run(serving, c, cmd.ErrOrStderr(), func(p *proxy.Options) {
			p.Worker, p.WorkerTime, p.OnStart = worker, o.Grace+afterGrace, func() { close(started) }
		})
		gone(errors.Join(errors.New("the sidecar ended"), err))
		ended <- err
	}()
	var status int
	// Until this sidecar has its sockets, another sidecar may answer there. The worker would then start under that sidecar's lease.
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
		// Asked to end before there was a worker.
		return nil
	case sidecar != nil && !errors.Is(err, child.ErrLost):
		return sidecar
	case err != nil:
		return err
	case status != 0:
		return &statusError{status}
	}
	return nil
}

// childEnv is the worker's environment: that of the sidecar without the sidecar's
// own settings, which hold the real passwords, and with the ways through it.
func childEnv(environ []string, c *config.Config) []string {
	var out []string
	for _, v := range environ {
		name, _, _ := strings.Cut(v, "=")
		mine := name == "COUCHDB_URL" || name == "AMQP_URL" || name == "NOTIFY_SOCKET" || strings.HasPrefix(name, "WATCHDOG_") || strings.HasPrefix(name, config.Prefix)
		if !mine {
			out = append(out, v)
		}
	}
	way := func(scheme, listen, cert, login, path string) string {
		host, port, err := net.SplitHostPort(listen)
		if err != nil {
			return ""
		}
		if ip := net.ParseIP(host); host == "" || (ip != nil && ip.IsUnspecified()) {
			host = "127.0.0.1"
		}
		if cert != "" {
			scheme += "s"
		}
		u := &url.URL{Scheme: scheme, Host: net.JoinHostPort(host, port)}
		if pw := c.WorkerPassword.Reveal(); login == "sidecar" && pw != "" {
			u.User = url.UserPassword("worker", pw)
		}
		return u.String() + path
	}
	if c.CouchDBURL.Get() != nil {
		out = append(out, "COUCHDB_URL="+way("http", c.CouchListen, c.CouchListenCert, c.CouchLogin, "/"))
	}
	if u := c.AMQPURL.Get(); u != nil {
		out = append(out, "AMQP_URL="+way("amqp", c.AMQPListen, c.AMQPListenCert, c.AMQPLogin, u.EscapedPath()))
	}
	return append(out, config.Prefix+"EVENTS_SOCKET="+filepath.Join(c.SocketDir, "events.sock"), config.Prefix+"CONTROL_SOCKET="+filepath.Join(c.SocketDir, "control.sock"))
}
