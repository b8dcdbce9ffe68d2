package cli

import (
	"errors"
	"fmt"
	"net/url"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/starintel/fencerider/cmd/fencerider/internal/setup"
	"github.com/starintel/fencerider/cmd/fencerider/internal/usage"
	"github.com/starintel/fencerider/proxy/display"
)

const (
	managementFlag = "rabbitmq-management-url"
	managementHelp = "use the RabbitMQ management API at this `URL` (https://USER@HOST:PORT or @FILE) instead of rabbitmqctl"
)

// setupCommand builds `fencerider setup`, which prepares the servers and settings of a deployment.
func setupCommand(environ []string) *cobra.Command {
	var o setup.Options
	var management string
	cmd := &cobra.Command{
		Use:   "setup DIRECTORY --valkey ADDRESS [--couchdb ADDRESS] [--rabbitmq ADDRESS]",
		Short: "Prepare the servers, and generate a deployment's passwords and settings", Args: cobra.ArbitraryArgs,
		Long: "Sets up a deployment. The command writes passwords, settings and the operator's API key to\n" +
			"DIRECTORY. It also creates a user on each server, configures dead-letter queues, and initializes the\n" +
			"deployment's data in Valkey. It validates its input before changing anything, prints each change,\n" +
			"and finishes by running the checks of `fencerider doctor`.\n\n" +
			"The command is idempotent, and preserves existing passwords, API keys and settings. It reads the env\n" +
			"file in DIRECTORY, and ignores --env-file. Flags marked with * can be repeated.\n\n" +
			"CouchDB's port defaults to 5984, or to 6984 if you use HTTPS.\n\n" +
			"To configure RabbitMQ, the command runs rabbitmqctl. If you need a different command for that, pass\n" +
			"it with --rabbitmqctl or set the RABBITMQCTL environment variable. To use the management API\n" +
			"instead, pass --rabbitmq-management-url with the name of an administrator in the URL. The URL may\n" +
			"contain the password only if you store the URL in a file and pass it as @FILE.\n\n" +
			"Exits with 2 if the input is invalid and nothing was changed, or with 1 if a later step failed.\n\n" +
			"See docs/setup.md.",
		Example: "  fencerider setup ~/fencerider --valkey valkey:6379 --couchdb couchdb:5984 --database results\n" +
			"  fencerider setup ~/fencerider --valkey valkey:6379 --couchdb couchdb:5984 --rabbitmq rabbitmq:5672 \\\n" +
			"      --policy policy.yaml --database results --queue jobs --exchanges 'amq\\.topic'\n" +
			"  fencerider setup ~/fencerider --add-worker-password",
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			switch {
			case len(args) == 0 && cmd.Flags().NFlag() == 0:
				fmt.Fprint(cmd.ErrOrStderr(), cmd.UsageString())
				return &exitStatusError{exitUsage}
			case len(args) > 1:
				err = usage.Errorf("expected only one directory; repeat a flag for each of its values, " +
					"and quote values that contain spaces")
			default:
				o.Dir = strings.Join(args, "")
				o.Management, err = managementURL(management)
			}
			if err == nil {
				surviveClosedOutput()
				process := setup.Process{Environ: environ, Stdout: cmd.OutOrStdout(), Stderr: cmd.ErrOrStderr(), Execute: execute, WorkerEnv: childEnv}
				err = setup.Run(cmd.Context(), o, process)
			}
			return reportSetup(cmd, err)
		},
	}
	flags := cmd.Flags()
	flags.SortFlags = false
	for _, f := range o.Flags() {
		flags.Func(f.Name, f.Help, f.Set)
	}
	flags.StringVar(&management, managementFlag, "", managementHelp)
	flags.BoolVar(&o.Celery, "celery", false, "also grant access to the exchanges and queues that Celery uses internally")
	flags.BoolVar(&o.Audit, "audit", false, "write every audit event to an audit log file")
	flags.BoolVar(&o.AddWorkerPassword, "add-worker-password", false,
		"only add a worker password to an existing DIRECTORY, and to its units with --systemd; needs no server flags")
	flags.BoolVar(&o.DryRun, "dry-run", false, "print the changes without making them")
	cmd.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error { return reportSetup(cmd, usage.Wrap(withoutValue(err))) })
	return cmd
}

// withoutValue rewrites a flag parsing error so that it doesn't quote the flag's value, which may
// contain a password.
func withoutValue(err error) error {
	if invalid, is := errors.AsType[*pflag.InvalidValueError](err); is {
		if invalid.GetFlag().Value.Type() == "bool" {
			return fmt.Errorf("--%s takes no value", invalid.GetFlag().Name)
		}
		return invalid.Unwrap()
	}
	if missing, is := errors.AsType[*pflag.ValueRequiredError](err); is {
		return fmt.Errorf("--%s requires a value", missing.GetSpecifiedName())
	}
	if unknown, is := errors.AsType[*pflag.NotExistError](err); is && unknown.GetSpecifiedShortnames() == "" {
		return fmt.Errorf("unknown flag --%s; --help lists the flags", unknown.GetSpecifiedName())
	}
	return errors.New("flags must begin with two dashes; --help lists the flags")
}

// reportSetup prints an error from `fencerider setup` along with what to do next. It returns an
// error that carries only the exit code.
func reportSetup(cmd *cobra.Command, err error) error {
	if err == nil {
		return nil
	}
	failure, status, next := err, exitFailure, "fix the problem, and run the same command again"
	unsaved, isUnsaved := errors.AsType[*setup.UnsavedError](err)
	if isUnsaved {
		failure = unsaved.Other
	}
	if _, isRefused := errors.AsType[*usage.Error](err); isRefused {
		status, next = exitUsage, "nothing was changed"
	}
	if failure != nil && !errors.Is(failure, setup.ErrDoctor) {
		printSetupError(cmd, failure.Error()+"\n"+next)
	}
	if isUnsaved {
		// Print the continuation lines without the "setup:" prefix, because the user needs to copy
		// and paste them.
		for line := range strings.SplitSeq("setup: "+unsaved.Error(), "\n") {
			fmt.Fprintln(cmd.ErrOrStderr(), display.Printable(line))
		}
	}
	return &exitStatusError{status}
}

func printSetupError(cmd *cobra.Command, text string) {
	for line := range strings.SplitSeq(text, "\n") {
		printf(cmd.ErrOrStderr(), "setup: %s\n", line)
	}
}

// managementURL parses the value of --rabbitmq-management-url, which must include a user name. It
// returns nil if the value is empty.
func managementURL(value string) (*url.URL, error) {
	at, err := parseURLFlag("--"+managementFlag, value, "http")
	if at == nil {
		return nil, err
	}
	if _, hasPassword := at.User.Password(); hasPassword && !strings.HasPrefix(value, "@") {
		return nil, usage.Errorf("--%s must not contain a password, because it is visible in the process list; omit the password, "+
			"or use @FILE", managementFlag)
	}
	if at.User.Username() == "" {
		return nil, usage.Errorf("--%s must include a user name, as in https://admin@rabbitmq:15671", managementFlag)
	}
	return at, nil
}
