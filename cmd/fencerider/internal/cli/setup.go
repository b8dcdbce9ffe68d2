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
	managementHelp = "`URL` of the management API, as https://USER@HOST:PORT or @FILE, in place of rabbitmqctl"
)

// setupCommand builds `fencerider setup`, which prepares the servers and settings of a deployment.
func setupCommand(environ []string) *cobra.Command {
	var o setup.Options
	var management string
	cmd := &cobra.Command{
		Use:   "setup DIRECTORY --valkey ADDRESS [--couchdb ADDRESS] [--rabbitmq ADDRESS]",
		Short: "Prepare the servers, and write a deployment's passwords and settings", Args: cobra.ArbitraryArgs,
		Long: "Sets a deployment up: passwords, settings and the operator's API key in DIRECTORY, a user at each\n" +
			"server, dead letters and the namespace. It checks its input before the first change, prints each\n" +
			"change, and ends with the checks of `doctor`. It is safe to repeat, and keeps existing passwords, keys\n" +
			"and settings. It reads the env file in DIRECTORY, and none of --env-file.\n\n" +
			"Flags with * can be repeated. The exit code is 2 if it has refused its input, and 1 after a later failure.",
		Example: "  fencerider setup ~/fencerider --valkey valkey:6379 --couchdb couchdb:5984 --rabbitmq rabbitmq:5672 \\\n" +
			"      --policy policy.yaml --database results --queue jobs --exchanges 'amq\\.topic'",
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			switch {
			case len(args) == 0 && cmd.Flags().NFlag() == 0:
				fmt.Fprint(cmd.ErrOrStderr(), cmd.UsageString())
				return &exitStatusError{exitUsage}
			case len(args) > 1:
				err = usage.Errorf("there are two directories; repeat an option for each of its values, and quote a value with spaces")
			default:
				o.Dir = strings.Join(args, "")
				o.Management, err = managementURL(management)
			}
			if err == nil {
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
	flags.BoolVar(&o.Celery, "celery", false, "also permit Celery's own exchanges and queues")
	flags.BoolVar(&o.Audit, "audit", false, "record every audit event in a file")
	flags.BoolVar(&o.DryRun, "dry-run", false, "print the changes, and make none")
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
		return fmt.Errorf("--%s needs a value", missing.GetSpecifiedName())
	}
	if unknown, is := errors.AsType[*pflag.NotExistError](err); is && unknown.GetSpecifiedShortnames() == "" {
		return fmt.Errorf("--%s is no option; --help lists the options", unknown.GetSpecifiedName())
	}
	return errors.New("an option must begin with two dashes; --help lists the options")
}

// reportSetup prints an error from `fencerider setup` along with what to do next. It returns an
// error that carries only the exit code.
func reportSetup(cmd *cobra.Command, err error) error {
	if err == nil {
		return nil
	}
	failure, status, next := err, exitFailure, "remove the cause, and run the same command again"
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
		return nil, usage.Errorf("a list of processes shows --%s, so name it without a password, or use @FILE", managementFlag)
	}
	if at.User.Username() == "" {
		return nil, usage.Errorf("--%s needs a user, as in https://admin@rabbitmq:15671", managementFlag)
	}
	return at, nil
}
