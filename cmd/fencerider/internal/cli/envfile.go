package cli

import (
	"context"
	"slices"

	"github.com/spf13/cobra"

	"github.com/starintel/fencerider/config"
)

// envFileFlag is the flag of every command that names env files.
const envFileFlag = "env-file"

// withEnvFiles adds the env files of a command line to the environment. Commands get their environment when they are built, so
// the line is parsed once before that. Its mistakes are left to the second parse.
func withEnvFiles(ctx context.Context, args, environ []string) ([]string, error) {
	cmd, rest, _ := newRoot(nil).Find(args)
	if cmd.Name() == "setup" {
		// operator.sh names an env file for every command. Its settings would override those of another directory.
		return environ, nil
	}
	_ = cmd.ParseFlags(rest)
	paths, _ := cmd.Flags().GetStringArray(envFileFlag)
	environ, err := config.WithEnvFiles(environ, paths...)
	if err != nil {
		return nil, err
	}
	for cmd.HasParent() && cmd.Parent().HasParent() {
		cmd = cmd.Parent()
	}
	return withDevRun(ctx, cmd.Name(), environ)
}

// exposedEnvFiles returns a warning for each env file of a command that others can use.
func exposedEnvFiles(cmd *cobra.Command) []string {
	paths, _ := cmd.Flags().GetStringArray(envFileFlag)
	var warnings []string
	for _, path := range paths {
		if text := config.EnvFilePermissionWarning(path); text != "" {
			warnings = append(warnings, text)
		}
	}
	return warnings
}

// warnAboutEnvFiles prints the warnings of [exposedEnvFiles]. doctor has them among its findings, and the commands with a log
// write them there.
func warnAboutEnvFiles(cmd *cobra.Command, environ []string) {
	warnings := exposedEnvFiles(cmd)
	if len(warnings) == 0 || cmd.Name() == "doctor" {
		return
	}
	warn := func(text string) { printf(cmd.ErrOrStderr(), "fencerider: warning: %s\n", text) }
	if c, err := config.LoadPartial(environ); err == nil && slices.Contains([]string{"run", "exec", "follow"}, cmd.Name()) {
		log, _ := newLogger(c, cmd.ErrOrStderr())
		warn = func(text string) { log.Warn(text) }
	}
	for _, text := range warnings {
		warn(text)
	}
}
