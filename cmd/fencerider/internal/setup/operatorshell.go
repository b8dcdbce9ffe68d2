package setup

import (
	"context"
	"fmt"
	"net/url"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/starintel/fencerider/config"
	"github.com/starintel/fencerider/proxy/display"
)

const operatorFile = "operator.sh"

const operatorShell = `# Read this file with a dot. Commands in that shell then have this deployment's settings. Only three commands get the
# operator's API key, since a request with an API key lacks the sidecar's defaults, such as its tenant.
fencerider() {
  local run=(command fencerider --env-file %s)
` + operatorCases + `    'dev '* | 'exec '* | 'follow '* | 'run '*) command fencerider "$@" ;;
    'cancel '* | 'lease force-release' | 'lease revoke') "${run[@]}" --env-file %s/operator.env "$@" ;;
    *) "${run[@]}" "$@" ;;
  esac
}
%s
`

const operatorCases = `  case "${1:-} ${2:-}" in` + "\n"

// ManagementVariable is the environment variable that holds the RabbitMQ management API URL for
// `fencerider cancel` and `fencerider dead-letters`. It isn't called RABBITMQ_MANAGEMENT_URL
// because the user's application may already use that name.
const ManagementVariable = "DEAD_LETTERS_API"

// writeOperatorShell creates operator.sh. In an existing file, it only updates the sidecar's URLs,
// and adds them only together with a worker password.
func (r *runner) writeOperatorShell(context.Context) error {
	broker := ""
	if r.rabbitmq.isGiven() {
		// Export RABBITMQCTL even when it is empty (with the management API), to clear any value
		// that another deployment's operator.sh left in the same shell.
		backend := "RABBITMQCTL=" + display.ShellQuoted(r.rabbitmqctlCommand())
		if r.Management != nil {
			at := *r.Management
			at.User = url.User(at.User.Username())
			backend += " " + ManagementVariable + "=" + display.ShellQuoted(at.String())
		}
		broker = fmt.Sprintf("export %s VHOST=%s # for dead-letters", backend, r.broker.wanted.VHost)
	}
	if !hasContent(r.path(operatorFile)) {
		script := fmt.Sprintf(operatorShell, display.ShellQuoted(r.envFile), display.ShellQuoted(r.Dir), broker)
		return r.createFile(r.path(operatorFile), r.withURLs(script, r.settings), 0o600)
	}
	return r.editOperatorShell(func(script string) string {
		needsURLs := urlLines.MatchString(script) || slices.Contains(r.draft.newNames, workerPasswordSetting)
		if needsURLs && loadsEnvFile(script, r.envFile) {
			return r.withURLs(script, r.settings)
		}
		return script
	})
}

// editOperatorShell changes operator.sh, unless the directory was created by hand and has none.
func (r *runner) editOperatorShell(edit func(script string) string) error {
	path := r.path(operatorFile)
	old, err := readFile(path)
	if old == "" {
		return err
	}
	next := edit(old)
	if next == old {
		return nil
	}
	return r.log.Apply(func() error { return overwriteSecret(path, next) }, "%s: updated; source it again in your shell", path)
}

// overwriteSecret replaces a file's content, and denies access to users outside its group. It
// writes in place, so that the file's owner doesn't change under sudo.
func overwriteSecret(path, text string) error {
	if about, err := os.Stat(path); err == nil && about.Mode()&0o007 != 0 {
		if err := os.Chmod(path, about.Mode()&^0o007); err != nil {
			return err
		}
	}
	return os.WriteFile(path, []byte(text), 0o600)
}

// loadsEnvFile reports whether the commands of an operator.sh use the given env file.
func loadsEnvFile(script, path string) bool {
	return strings.Contains(script, "--env-file "+display.ShellQuoted(path)+")") || strings.Contains(script, "--env-file "+path+")")
}

// urlMark ends each line of operator.sh that contains the sidecar's URLs.
const urlMark = " # fencerider setup updates this line"

var urlLines = regexp.MustCompile(`(?m)^.*` + urlMark + `\n`)

// withURLs returns an operator.sh that exports the URL of each port at which the sidecar logs in.
// The script hides those URLs from `fencerider dev`, which would otherwise take production's jobs.
func (r *runner) withURLs(script string, c *config.Config) string {
	script = urlLines.ReplaceAllLiteralString(script, "")
	environ, export, hide := r.WorkerEnv(nil, nil, c), "", ""
	for _, p := range loginPorts(c) {
		address := config.Lookup(environ, p.variable)
		if p.variable == couchVariable {
			address = strings.TrimSuffix(address, "/")
		}
		export += " " + p.variable + "=" + display.ShellQuoted(address)
		hide += fmt.Sprintf(`[ "${%[1]s:-}" != %[2]s ] || unset %[1]s; `, p.variable, display.ShellQuoted(address))
	}
	if export == "" {
		return script
	}
	script = strings.Replace(script, operatorCases, operatorCases+`    'dev '*) (`+hide+`command fencerider "$@") ;;`+urlMark+"\n", 1)
	return strings.TrimSuffix(script, "\n") + "\nexport" + export + urlMark + "\n"
}
