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

// unitFile is a file that the units of deploy/systemd read.
type unitFile struct {
	path, text string
	mode       fs.FileMode
}

// privateFile matches the settings whose files only root may read. The unit gets those files as credentials.
var privateFile = regexp.MustCompile(`(PASSWORD|PEPPER|KEYS?|WORKERS)_FILE$`)

// privateKey matches a key in PEM. One file can have both a certificate and its key, and all users may read a certificate's copy.
var privateKey = regexp.MustCompile(`(?s)-----BEGIN [A-Z ]*PRIVATE KEY-----.*?-----END [A-Z ]*PRIVATE KEY-----\r?\n?`)

// installedName returns the name of the copy of a setting's file.
func installedName(setting string) string {
	own := map[string]string{"API_KEYS_FILE": "keys.json", "API_PEPPER_FILE": pepper, "POLICY_FILE": "policy.yaml"}
	return cmp.Or(own[setting], strings.ToLower(strings.ReplaceAll(strings.TrimSuffix(setting, "_FILE"), "_", "-")))
}

// variablesOf returns what an env file sets. Under sudo, ${HOME} is that of the operator, unless root's has the directory.
func (r *runner) variablesOf(path string) ([]string, error) {
	home := config.Lookup(r.Environ, "HOME")
	isAtHome := home != "" && strings.HasPrefix(r.Dir, home+"/")
	if operator, err := user.Lookup(config.Lookup(r.Environ, "SUDO_USER")); err == nil && !isAtHome {
		home = operator.HomeDir
	}
	return config.ParseEnvFile(path, map[string]string{"HOME": home, "PWD": r.Dir})
}

// planUnits turns the directory into the files of a pair of units.
func (r *runner) planUnits(context.Context) error {
	worker, err := user.Lookup("worker-" + r.systemd)
	if err != nil {
		return fmt.Errorf("there is no user worker-%[1]s; run: sudo useradd --system worker-%[1]s", r.systemd)
	}
	variables, sidecarErr := r.variablesOf(r.envFile)
	workers, workerErr := r.variablesOf(r.path("worker.env"))
	if err := cmp.Or(sidecarErr, workerErr); err != nil || config.Lookup(workers, "WORKER_COMMAND") == "" {
		return errors.Join(err, errors.New("--systemd needs the directory of a setup, with WORKER_COMMAND in its worker.env; see docs/production.md#systemd"))
	}
	for _, pair := range slices.Backward(r.givenSettings) {
		variables = append(variables, config.Prefix+pair)
	}
	variables = append(variables, config.Prefix+"SOCKET_DIR=/run/fencerider/"+r.systemd, config.Prefix+"WORKER_UID="+worker.Uid)
	settings, err := app.LoadRunnable(variables)
	if err != nil {
		return err
	}
	if err := r.planSidecarUnit(variables); err != nil {
		return err
	}
	command := strings.Fields(config.Lookup(workers, "WORKER_COMMAND"))
	r.units = append(r.units, unitFile{r.unitPath(".worker.env"), envText(r.WorkerEnv(workers, command, settings)), 0o600})
	for _, folder := range []string{filepath.Dir(r.unitPath("")), r.unitPath("")} {
		if about, err := os.Stat(folder); err == nil && about.Mode()&0o001 == 0 {
			return fmt.Errorf("the sidecar's user could not read its policy in %[1]s; run: sudo chmod o+x %[1]s", folder)
		}
	}
	return checkWritable(r.unitPath(""))
}

func (r *runner) unitPath(suffix string) string { return "/etc/fencerider/" + r.systemd + suffix }

// planSidecarUnit copies each file that a setting names, and points the setting at the copy.
func (r *runner) planSidecarUnit(variables []string) error {
	var installed []string
	credentials := "[Service]\n"
	for _, v := range variables {
		name, value, _ := strings.Cut(v, "=")
		setting, text := strings.TrimPrefix(name, config.Prefix), value
		switch {
		case value == "", setting == "CONTROL_SOCKET", setting == "STATE_FILE" && value != "off": // the unit chooses these two
			continue
		case setting == "AUDIT_FILE":
			installed = append(installed, name+"=/var/lib/fencerider/"+r.systemd+"/audit.jsonl")
			continue
		case slices.Contains(config.Names(), name+"_FILE"): // the unit expects each secret in a file
			setting += "_FILE"
		case setting == name || setting == "STATE_FILE" || !strings.HasSuffix(name, "_FILE"):
			installed = append(installed, v)
			continue
		default:
			if text, _ = readFile(value); text == "" {
				return fmt.Errorf("%s: %s is empty, or cannot be read", name, value)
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

// envText returns an env file with the last value of each variable.
func envText(variables []string) string {
	lines := map[string]string{}
	for _, v := range variables {
		name, value, _ := strings.Cut(v, "=")
		lines[name] = variableLine(name, value) + "\n"
	}
	return strings.Join(slices.Sorted(maps.Values(lines)), "")
}

// installUnits keeps each installed file, which an operator may have corrected.
func (r *runner) installUnits(context.Context) error {
	defer syscall.Umask(syscall.Umask(0o022)) // the sidecar's user must pass new directories
	for _, f := range r.units {
		if kept, _ := readFile(f.path); kept != "" && kept != f.text {
			r.log.Printf("%s: kept, although the directory differs; to replace it, remove it and repeat this command", f.path)
		}
		if err := r.createDirectory(filepath.Dir(f.path), 0o755); err != nil {
			return err
		}
		if err := r.createFile(f.path, f.text, f.mode); err != nil {
			return err
		}
	}
	old, _ := readFile(r.path("operator.sh")) // a directory that was written by hand has none
	if next := operatorCommand.ReplaceAllLiteralString(old, fmt.Sprintf(systemdOperatorCommand, r.unitPath(".env"))); next != old {
		// The file keeps its owner.
		write := func() error { return os.WriteFile(r.path("operator.sh"), []byte(next), 0o600) }
		if err := r.log.Apply(write, "%s: its commands use %s; read it again", r.path("operator.sh"), r.unitPath(".env")); err != nil {
			return err
		}
	}
	r.log.Printf("next: sudo systemctl enable --now fencerider@%[1]s queue-worker@%[1]s", r.systemd)
	return nil
}

var operatorCommand = regexp.MustCompile(`local run=\(command .*\)`)

// systemdOperatorCommand passes on the variables of dead letters, and those with which doctor's advice names CouchDB's administrator.
const systemdOperatorCommand = "local run=(sudo --preserve-env=RABBITMQCTL,VHOST,FENCERIDER_COUCHDB_URL,FENCERIDER_COUCHDB_PASSWORD_FILE fencerider --env-file %s)"
