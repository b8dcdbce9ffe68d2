package cli

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/starintel/fencerider/cmd/fencerider/internal/app"
	"github.com/starintel/fencerider/config"
	"github.com/starintel/fencerider/fence/traffic"
	"github.com/starintel/fencerider/proxy/control"
)

// suggestCommand prints a policy for the traffic that observe mode has seen.
func suggestCommand(environ []string) *cobra.Command {
	return &cobra.Command{
		Use: "suggest", Short: "Print a policy for the jobs and writes that observe mode has seen", Args: none,
		Long: "Prints a commented policy for the traffic of the local sidecar in observe mode, or of the last\n" +
			"one that has exited. The policy names queues, databases, exchanges, fields and common documents, and\n" +
			"no value of a job. It is first tried on the sampled traffic. Standard error names the parts that it\n" +
			"serializes or leaves unfenced, and how to fence them. If the target of jobs cannot be read, the\n" +
			"command says what to change, prints no policy, and exits with 1.",
		Example: "  fencerider dev --observe -- ./worker\n  fencerider policy suggest > policy.yaml",
		RunE: func(cmd *cobra.Command, _ []string) error {
			text, err := findSuggestion(cmd, environ)
			switch {
			case errors.Is(err, fs.ErrNotExist):
				return unreachable("suggest a policy",
					"no sidecar has observed here; run `fencerider dev --observe -- ./worker`, or set "+
						config.Prefix+"SOCKET_DIR as your sidecar in observe mode has it")
			case err != nil:
				return err
			case text == "":
				return errors.New("the sidecar has seen no job and no write; " +
					"send the worker some jobs, and check that it takes its addresses from COUCHDB_URL and AMQP_URL")
			case strings.HasPrefix(text, traffic.NoPolicy):
				return errors.New(strings.TrimSpace(strings.ReplaceAll("\n"+text, "\n# ", "\n")))
			}
			fmt.Fprint(cmd.OutOrStdout(), text)
			fmt.Fprint(cmd.ErrOrStderr(), traffic.Report(text))
			return nil
		},
	}
}

// findSuggestion asks the running sidecars, and then reads the suggestion that the last
// one has saved.
func findSuggestion(cmd *cobra.Command, environ []string) (string, error) {
	c, err := config.LoadPart(environ)
	if err != nil {
		return "", err
	}
	sockets := []string{controlSocket(c)}
	for _, dir := range devRuns(environ, "control.sock") {
		sockets = append(sockets, filepath.Join(dir, "control.sock"))
	}
	for _, socket := range sockets {
		var response control.Suggestion
		settings := []string{config.Prefix + "CONTROL_SOCKET=" + socket}
		status, err := askSidecar(cmd.Context(), settings, http.MethodGet, control.SuggestionPath, nil, &response)
		switch {
		case status == http.StatusOK:
			return response.Policy, nil
		case errors.Is(err, context.DeadlineExceeded):
			return "", unreachable("suggest a policy", fmt.Sprintf("the sidecar at %s has not answered in time; try again", socket))
		case errors.Is(err, context.Canceled):
			return "", errInterrupted
		}
	}
	dirs := append(devRuns(environ, app.SuggestionFile), filepath.Dir(sockets[0]))
	text, err := os.ReadFile(filepath.Join(dirs[0], app.SuggestionFile))
	return string(text), err
}
