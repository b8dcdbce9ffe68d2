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
		Long: "Starts a queue worker when the sidecar of `fencerider run` is ready. The worker is restarted if\n" +
			"other jobs wait for a lost job that may still run.\n\n" +
			"If the sidecar has one fixed key, the worker starts when that lease is held. When the lease is\n" +
			"lost, the command's whole process group gets SIGTERM, and SIGKILL after --grace. When the\n" +
			"sidecar restarts in time for the same lease, the command keeps running.\n\n" +
			"FENCERIDER_EVENTS_SOCKET or FENCERIDER_SOCKET_DIR says where the sidecar is. The exit status is\n" +
			"that of the command; 5 says that the lease was lost.",
		Example: "  fencerider follow --restart -- celery -A shop worker",
		Args:    requireCommandAfterDash,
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
				return usage.Errorf("%[1]sCOUCH_LISTEN or %[1]sAMQP_LISTEN has the port 0, "+
					"which is another port after each restart of the sidecar; name a port, or use `fencerider exec`", config.Prefix)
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
	cmd.Flags().DurationVar(&grace, "grace", 10*time.Second, "how long the command may take to exit after SIGTERM")
	cmd.Flags().BoolVar(&restart, "restart", false, "restart the command when a lost lease is held again")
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
		Use: "begin", Short: "Report that the previous worker has exited, and wait until the next one may start", Args: noArgs,
		Long: "For scripts that start workers themselves: `fencerider begin && worker`. After a lost lease, a\n" +
			"sidecar accepts no writes until its worker was restarted. This command tells the sidecar that\n" +
			"the previous worker has exited, and waits until the sidecar is ready for the next one. Exit code\n" +
			"0 when it is ready, 3 when it was not in time. For a queue worker it says that no lost job runs.",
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
	cmd.Flags().DurationVar(&timeout, "max", time.Minute, "how long to wait at most")
	return cmd
}
