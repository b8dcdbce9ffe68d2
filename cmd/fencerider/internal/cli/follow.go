package cli

import (
	"context"
	"errors"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"go.uber.org/zap"

	"github.com/starintel/fencerider/cmd/fencerider/internal/child"
	"github.com/starintel/fencerider/cmd/fencerider/internal/usage"
	"github.com/starintel/fencerider/config"
)

// eventsSocket is the environment variable that gives workers the path of the sidecar's event
// socket.
const eventsSocket = config.Prefix + "EVENTS_SOCKET"

// followCommand builds `fencerider follow`, which supervises a worker whose sidecar runs as a
// separate process.
func followCommand(environ []string) *cobra.Command {
	var grace time.Duration
	var restart bool
	cmd := &cobra.Command{
		Use: "follow [flags] -- COMMAND [ARGUMENT...]", Short: "Run a worker whose sidecar is a separate container or service",
		Long: "Supervises a worker whose sidecar you start separately with `fencerider run`. The command waits\n" +
			"until the sidecar is ready, and then starts COMMAND as the worker. The command uses\n" +
			"FENCERIDER_EVENTS_SOCKET or FENCERIDER_SOCKET_DIR to find the sidecar. Requires Linux, except with\n" +
			"--lease.\n\n" +
			"When a job loses its lease, the job's code may still be running. If that job is blocking other jobs,\n" +
			"the command restarts the worker.\n\n" +
			"If the sidecar is configured to hold a single lease for the whole worker, the worker starts once the\n" +
			"sidecar has acquired that lease. If the lease is lost, the worker's process group receives SIGTERM,\n" +
			"and then SIGKILL after --grace. If the sidecar restarts and is back quickly enough to keep its\n" +
			"lease, the worker keeps running.\n\n" +
			"The command exits with the worker's exit code, or with 5 if the lease was lost.",
		Example: "  fencerider follow --restart -- ./worker\n" +
			"  fencerider follow --restart -- celery -A shop worker\n" +
			"  fencerider follow --lease LEASE_ID -- ./convert input.pdf",
		Args: requireCommandAfterDash,
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := config.LoadPartial(environ)
			if err != nil {
				return err
			}
			if err := checkExecutable(cmd, args[0]); err != nil {
				return err
			}
			if grace <= 0 {
				return usage.Errorf("--grace must be positive")
			}
			log, _ := newLogger(c, cmd.ErrOrStderr())
			defer func() { _ = log.Sync() }()
			markUninterruptible()
			if c.CouchDBURL.Get() != nil && isEphemeralPort(c.CouchListen) || c.AMQPURL.Get() != nil && isEphemeralPort(c.AMQPListen) {
				return usage.Errorf("%[1]sCOUCH_LISTEN or %[1]sAMQP_LISTEN uses port 0, "+
					"so the port would change whenever the sidecar restarts; set a fixed port, or use `fencerider exec`", config.Prefix)
			}
			signals, stop := forwardedSignals()
			defer stop()
			o := child.Options{
				Args: args, Env: followEnv(environ, args, c), EventsSocket: eventsPath(environ, c), SeparateSidecar: true, Grace: grace, Signals: signals,
				Logger: log.With(zap.Strings("command", args[:1])),
			}
			return runWithRestarts(cmd, restart, func() error {
				if err := child.KillOrphans(o.EventsSocket, o.Logger); err != nil {
					return err
				}
				// Don't cancel the worker through the context. Signals are forwarded to it, and
				// this command exits only after the worker has exited.
				status, err := child.Run(context.WithoutCancel(cmd.Context()), o)
				switch {
				case errors.Is(err, context.Canceled):
					return nil // A signal arrived before the worker was started.
				case errors.Is(err, child.ErrNoLease):
					return usage.Wrap(err)
				case err != nil:
					return err
				case status != 0:
					return &exitStatusError{status}
				}
				return nil
			})
		},
	}
	cmd.Flags().DurationVar(&grace, "grace", 10*time.Second, "how long the command may take to exit after SIGTERM, before it is killed")
	cmd.Flags().BoolVar(&restart, "restart", false, "after the lease is lost, restart the worker once the lease has been reacquired")
	return cmd
}

// eventsPath returns the path of the sidecar's event socket.
func eventsPath(environ []string, c *config.Config) string {
	for _, v := range slices.Backward(environ) {
		if path, ok := strings.CutPrefix(v, eventsSocket+"="); ok && path != "" {
			return path
		}
	}
	return filepath.Join(c.SocketDir, "events.sock")
}

// followEnv returns the worker's environment under `fencerider follow`. If the environment contains
// the sidecar's server settings, they are replaced with the addresses of the sidecar's listeners.
// Otherwise it is returned unchanged.
func followEnv(environ, command []string, c *config.Config) []string {
	if c.CouchDBURL.Get() != nil || c.AMQPURL.Get() != nil {
		return childEnv(environ, command, c)
	}
	return environ
}

// beginCommand builds `fencerider begin`, which notifies the sidecar that the previous worker has
// exited and a new one is about to start.
func beginCommand(environ []string) *cobra.Command {
	var timeout time.Duration
	cmd := &cobra.Command{
		Use: "begin", Short: "Tell the sidecar that the previous worker has exited, and wait until a new one may start", Args: noArgs,
		Long: "Use this command in scripts that start the worker without `fencerider follow`. Run it only after the\n" +
			"previous worker has exited.\n\n" +
			"After a lease is lost, the sidecar refuses writes until it knows that the old worker is gone. This\n" +
			"command tells the sidecar that the previous worker has exited and none of its jobs is still running.\n" +
			"It then waits until the sidecar is ready for a new worker.\n\n" +
			"Exits with 0 when the sidecar is ready, or with 3 if it isn't ready within --max.",
		Example: "  fencerider begin && ./worker",
		RunE: func(cmd *cobra.Command, _ []string) error {
			var response struct {
				Message string `json:"msg"`
			}
			code, err := callSidecar(cmd.Context(), environ, http.MethodPost, "/begin", nil, &response)
			switch {
			case err != nil:
				return err
			case code != http.StatusAccepted:
				return usage.Errorf("the sidecar refused the request: %s", response.Message)
			}
			return waitReady(cmd.Context(), environ, timeout)
		},
	}
	cmd.Flags().DurationVar(&timeout, "max", time.Minute, "maximum time to wait for the sidecar to become ready")
	return cmd
}
