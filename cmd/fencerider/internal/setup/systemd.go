package setup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/user"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"

	"github.com/starintel/fencerider/cmd/fencerider/internal/app"
	"github.com/starintel/fencerider/config"
)

// unitFile is a file that setup installs for the systemd units in deploy/systemd.
type unitFile struct {
	path, text string
	mode       fs.FileMode
}

// privateFile matches the names of settings that point to secret files. The installed copies are
// readable only by root, and systemd passes them to the sidecar with LoadCredential.
var privateFile = regexp.MustCompile(`(PASSWORD|PEPPER|KEYS?|WORKERS)_FILE$`)

// privateKey matches a PEM-encoded private key. Installed certificates are world-readable, so the
// key is stripped from any file that bundles a certificate with its key.
var privateKey = regexp.MustCompile(`(?s)-----BEGIN [A-Z ]*PRIVATE KEY-----.*?-----END [A-Z ]*PRIVATE KEY-----\r?\n?`)

// installedName returns the file name under which the file of a *_FILE setting is installed.
func installedName(setting string) string {
	own := map[string]string{"API_KEYS_FILE": "keys.json", "API_PEPPER_FILE": pepper, "POLICY_FILE": "policy.yaml"}
	return cmp.Or(own[setting], strings.ToLower(strings.ReplaceAll(strings.TrimSuffix(setting, "_FILE"), "_", "-")))
}

// variablesOf parses an env file and returns its variables. Under sudo, ${HOME} expands to the home
// directory of the user who ran sudo, unless the setup directory is inside the current $HOME.
func (r *runner) variablesOf(path string) ([]string, error) {
	home := config.Lookup(r.Environ, "HOME")
	isAtHome := home != "" && strings.HasPrefix(r.Dir, home+"/")
	if operator, err := user.Lookup(config.Lookup(r.Environ, "SUDO_USER")); err == nil && !isAtHome {
		home = operator.HomeDir
	}
	return config.ParseEnvFile(path, map[string]string{"HOME": home, "PWD": r.Dir})
}

// planUnits computes the files to install for a sidecar's systemd unit and its worker's unit, based
// on the setup directory. It doesn't write anything.
func (r *runner) planUnits(context.Context) error {
	worker, err := user.Lookup("worker-" + r.systemd)
	if err != nil {
		return fmt.Errorf("the system user worker-%[1]s does not exist; run: sudo useradd --system worker-%[1]s", r.systemd)
	}
	variables, sidecarErr := r.variablesOf(r.envFile)
	workers, workerErr := r.variablesOf(r.path("worker.env"))
	if err := cmp.Or(sidecarErr, workerErr); err != nil || config.Lookup(workers, "WORKER_COMMAND") == "" {
		return errors.Join(err, errors.New("--systemd requires a directory prepared by `fencerider setup` "+
			"that contains a worker.env with WORKER_COMMAND; see docs/systemd.md"))
	}
	for _, pair := range slices.Backward(r.givenSettings) {
		variables = append(variables, config.Prefix+pair)
	}
	variables = append(variables, config.Prefix+"SOCKET_DIR=/run/fencerider/"+r.systemd, config.Prefix+"WORKER_UID="+worker.Uid)
	if r.settings, err = app.LoadRunnable(variables); err != nil {
		return err
	}
	if err := r.planSidecarUnit(variables); err != nil {
		return err
	}
	// The worker needs the password that its sidecar demands, which the directory may lack.
	if password := r.installedSettings().WorkerPassword; password.Reveal() != "" {
		r.settings.WorkerPassword = password
	}
	command := strings.Fields(config.Lookup(workers, "WORKER_COMMAND"))
	r.units = append(r.units, unitFile{r.unitPath(".worker.env"), envText(r.WorkerEnv(workers, command, r.settings)), 0o600})
	for _, folder := range []string{filepath.Dir(r.unitPath("")), r.unitPath("")} {
		if about, err := os.Stat(folder); err == nil && about.Mode()&0o001 == 0 {
			return fmt.Errorf("the sidecar's system user would be unable to read the policy under %[1]s; run: sudo chmod o+x %[1]s",
				folder)
		}
	}
	return checkWritable(r.unitPath(""))
}

const unitDirectory = "/etc/fencerider"

func (r *runner) unitPath(suffix string) string { return unitDirectory + "/" + r.systemd + suffix }

// planSidecarUnit plans the sidecar unit's env file and credentials. It plans a copy of every file
// that a setting refers to, and points the setting at the copy.
func (r *runner) planSidecarUnit(variables []string) error {
	var installed []string
	credentials := "[Service]\n"
	for _, v := range variables {
		name, value, _ := strings.Cut(v, "=")
		setting, text := strings.TrimPrefix(name, config.Prefix), value
		switch {
		// the systemd unit sets these two paths
		case value == "", setting == "CONTROL_SOCKET", setting == "STATE_FILE" && value != "off":
			continue
		case setting == "AUDIT_FILE":
			installed = append(installed, name+"=/var/lib/fencerider/"+r.systemd+"/audit.jsonl")
			continue
		case slices.Contains(config.Names(), name+"_FILE"): // the systemd unit reads secrets only from files
			setting += "_FILE"
		case setting == name || setting == "STATE_FILE" || !strings.HasSuffix(name, "_FILE"):
			installed = append(installed, v)
			continue
		default:
			if text, _ = readFile(value); text == "" {
				return fmt.Errorf("%s: the file %s is missing, empty or unreadable", name, value)
			}
		}
		file := unitFile{r.unitPath("/" + installedName(setting)), text, 0o644}
		if privateFile.MatchString(setting) {
			file.mode, credentials = 0o600, credentials+"LoadCredential="+installedName(setting)+":"+file.path+"\n"
		} else {
			file.text = privateKey.ReplaceAllLiteralString(text, "")
		}
		r.units = append(slices.DeleteFunc(r.units, func(f unitFile) bool { return f.path == file.path }), file)
		installed = append(installed, config.Prefix+setting+"="+file.path)
	}
	r.units = append(r.units, unitFile{r.unitPath(".env"), envText(installed), 0o600},
		unitFile{"/etc/systemd/system/fencerider@" + r.systemd + ".service.d/credentials.conf", credentials, 0o644})
	return nil
}

// envText formats variables as an env file. If a variable appears more than once, its last value
// wins.
func envText(variables []string) string {
	lines := map[string]string{}
	for _, v := range variables {
		name, value, _ := strings.Cut(v, "=")
		lines[name] = variableLine(name, value) + "\n"
	}
	return strings.Join(slices.Sorted(maps.Values(lines)), "")
}

// installUnits writes the files for the systemd units. It never overwrites an installed file,
// because an operator may have edited it.
func (r *runner) installUnits(context.Context) error {
	defer syscall.Umask(syscall.Umask(0o022)) // the sidecar's user must be able to traverse new directories
	for _, f := range r.units {
		if kept, _ := readFile(f.path); kept != "" && kept != f.text {
			r.log.Printf("%s: not overwritten, although it differs from the version in the setup directory; "+
				"to replace it, delete it and run this command again", f.path)
		}
		if err := r.createDirectory(filepath.Dir(f.path), 0o755); err != nil {
			return err
		}
		if err := r.createFile(f.path, f.text, f.mode); err != nil {
			return err
		}
	}
	installed := r.installedSettings()
	err := r.editOperatorShell(func(script string) string {
		script = operatorCommand.ReplaceAllLiteralString(script, fmt.Sprintf(systemdOperatorCommand, r.unitPath(".env")))
		if urlLines.MatchString(script) && loadsEnvFile(script, r.unitPath(".env")) {
			return r.withURLs(script, installed)
		}
		return script
	})
	if err != nil {
		return err
	}
	r.log.Printf("next: sudo systemctl enable --now fencerider@%[1]s queue-worker@%[1]s", r.systemd)
	return r.reportOpenPorts(installed)
}

// installedSettings returns the settings that the sidecar's unit reads, which differ from the
// planned ones if an earlier run installed them. If they can't be loaded, as in a dry run, it
// returns the planned settings.
func (r *runner) installedSettings() *config.Config {
	if variables, err := r.variablesOf(r.unitPath(".env")); err == nil {
		if c, err := config.LoadPartial(variables); err == nil {
			return c
		}
	}
	return r.settings
}

var operatorCommand = regexp.MustCompile(`local run=\(command .*\)`)

// systemdOperatorCommand is the line in operator.sh that runs fencerider through sudo with the
// installed env file. It preserves the variables that `dead-letters` needs, and the variables that
// `doctor` suggests for logging in as CouchDB's administrator.
const systemdOperatorCommand = "local run=(sudo --preserve-env=RABBITMQCTL,VHOST,FENCERIDER_COUCHDB_URL,FENCERIDER_COUCHDB_PASSWORD_FILE " +
	"fencerider --env-file %s)"
