package cli

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	osexec "os/exec"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/spf13/cobra"
	"go.uber.org/zap"

	"github.com/starintel/fencerider/cmd/fencerider/internal/app"
	"github.com/starintel/fencerider/cmd/fencerider/internal/child"
	"github.com/starintel/fencerider/cmd/fencerider/internal/usage"
	"github.com/starintel/fencerider/config"
	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/job"
	"github.com/starintel/fencerider/proxy/control"
)

// withLeaseFlag adds --lease to `fencerider follow`. With that flag, the command supervises one
// subprocess of a job instead of a whole worker.
func withLeaseFlag(follow *cobra.Command, environ []string) *cobra.Command {
	lease := follow.Flags().String("lease", "",
		"run COMMAND as a subprocess of the job with this lease `id`; if empty, run it unsupervised")
	follow.Long += "\n\n" +
		"With --lease, COMMAND isn't a worker. It is a subprocess that one job starts. It is stopped if that\n" +
		"job loses its lease, and isn't started if the lease is no longer held. The caller must still\n" +
		"acknowledge or reject the job."
	runWorker := follow.RunE
	follow.RunE = func(cmd *cobra.Command, args []string) error {
		if !cmd.Flags().Changed("lease") {
			return runWorker(cmd, args)
		}
		return followLease(cmd, *lease, args, environ)
	}
	return follow
}

// followLease runs a job's subprocess, and stops it if the job loses its lease.
func followLease(cmd *cobra.Command, lease string, args, environ []string) error {
	grace, _ := cmd.Flags().GetDuration("grace")
	restart, _ := cmd.Flags().GetBool("restart")
	switch {
	case restart:
		return usage.Errorf("--restart cannot be combined with --lease, which runs its command only once")
	case grace <= 0:
		return usage.Errorf("--grace must be positive")
	}
	if err := checkExecutable(cmd, args[0]); err != nil {
		return err
	}
	if lease == "" {
		path, _ := osexec.LookPath(args[0]) // checkExecutable already verified that the program exists.
		return fmt.Errorf("run %s: %w", args[0], syscall.Exec(path, args, environ))
	}
	if err := leaseclient.ValidateIdentifier("--lease", lease); err != nil {
		return err
	}
	c, err := config.LoadPartial(environ)
	if err != nil {
		return err
	}
	events := eventsPath(environ, c)
	// The client library (package job) finds the event socket through this environment variable. It
	// writes its warnings to the standard logger, which is redirected below.
	if err := os.Setenv(eventsSocket, events); err != nil {
		return fmt.Errorf("set %s: %w", eventsSocket, err)
	}
	app.LogLibraries(cmd.ErrOrStderr())
	markUninterruptible()
	signals, stop := forwardedSignals()
	defer stop()
	ctx := jobContext(cmd.Context(), lease, events, environ)
	if cmd.Context().Err() != nil {
		return errInterrupted
	}
	// Standard error is shared with the subprocess, so log only warnings and errors.
	log, level := newLogger(c, cmd.ErrOrStderr())
	level.SetLevel(max(level.Level(), zap.WarnLevel))
	status, err := child.RunSubprocess(ctx, child.Options{Args: args, Env: environ, EventsSocket: events, Grace: grace, Signals: signals, Logger: log})
	switch {
	case errors.Is(err, child.ErrLeaseLost):
		return &leaseclient.Error{Code: leaseclient.CodeLost, Op: "follow " + lease, Detail: "the job lost its lease: " + job.Reason(ctx)}
	case err == nil && status != 0:
		return &exitStatusError{status}
	}
	return err
}

// jobContext returns a context that the client library cancels when the job loses the given lease.
// The job is deliberately never marked as done, because the library would then report to the
// sidecar that all of the job's work has stopped, not just this subprocess.
func jobContext(ctx context.Context, lease, events string, environ []string) context.Context {
	own, _ := job.LeaseContext(context.WithoutCancel(ctx), lease)
	delivered, _ := job.Context(context.WithoutCancel(ctx), map[string]any{jobs.HeaderJobLease: lease})
	isOwn := isOwnLease(ctx, lease, events, environ)
	// The lease may have been lost before this process started. The client library checks for that
	// only in a context from job.LeaseContext. Calling job.Token on that context waits for the
	// result of the check.
	if _, held := job.Token(own); held && !isOwn && !job.Lost(own) {
		return delivered
	}
	return own
}

// isOwnLease reports whether a lease is known to have been acquired directly, as opposed to by the
// sidecar for a delivered message. A directly acquired lease survives a sidecar restart, and
// releasing it ends the job.
func isOwnLease(ctx context.Context, lease, events string, environ []string) bool {
	if slices.Contains(environ, config.Prefix+"LEASE_ID="+lease) {
		return true
	}
	if !hasSocketSetting(environ) {
		environ = append(slices.Clone(environ), config.Prefix+"SOCKET_DIR="+filepath.Dir(events))
	}
	var status control.Status
	code, err := callSidecar(ctx, environ, http.MethodGet, "/v1/status", nil, &status)
	return err == nil && code == http.StatusOK && !slices.ContainsFunc(status.Jobs, func(j jobs.Status) bool { return j.LeaseID == lease })
}
