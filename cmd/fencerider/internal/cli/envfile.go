package cli

import (
	"context"
	"slices"

	"github.com/spf13/cobra"

	"github.com/starintel/fencerider/config"
)

// envFileFlag is the name of the global flag that loads variables from an env file.
const envFileFlag = "env-file"

// withEnvFiles adds the variables from each --env-file in args to the environment. Commands receive
// their environment when they are built, so args must be parsed once in advance. Parse errors are
// ignored here, because the real parse reports them.
func withEnvFiles(ctx context.Context, args, environ []string) ([]string, error) {
	cmd, rest, _ := newRoot(nil).Find(args)
	if cmd.Name() == "setup" {
		// setup ignores --env-file. The generated operator.sh passes that flag to every command,
		// and the file's settings would override those of a different directory that is being set
		// up.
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

// exposedEnvFiles returns a warning for each --env-file whose permissions give other users access.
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

// warnAboutEnvFiles prints the warnings from [exposedEnvFiles]. Commands that have a logger log
// them instead. doctor is skipped, because it reports them among its findings.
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
