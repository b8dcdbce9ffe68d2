package setup

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"

	"github.com/starintel/fencerider/config"
	"github.com/starintel/fencerider/config/redirect"
)

// passwordTarget is an existing env file that `setup --add-worker-password` works on.
type passwordTarget struct {
	envFile string
	// instance is the systemd instance that reads the file, if any.
	instance  string
	variables []string
	// settings includes the worker password that setup will add.
	settings *config.Config
	// passwordFile is the file that the new setting names. It is empty if no port is open.
	passwordFile string
}

// planWorkerPassword reads the directory's env file and, with --systemd, the installed one. If one
// of them has a worker password, the other receives the same password.
func (r *runner) planWorkerPassword(context.Context) (err error) {
	files, secret := []string{r.envFile}, ""
	if r.systemd != "" {
		files = append(files, r.unitPath(".env"))
	}
	for _, path := range slices.DeleteFunc(files, isMissing) {
		t := passwordTarget{envFile: path, instance: instanceOf(path)}
		if t.instance != "" || config.Lookup(r.Environ, "SUDO_USER") != "" {
			t.variables, err = r.variablesOf(path)
		} else {
			t.variables, err = config.WithEnvFiles(r.Environ, path)
		}
		if err == nil {
			t.settings, err = config.LoadPartial(t.variables)
		}
		if err != nil {
			return err
		}
		secret, r.targets = cmp.Or(t.settings.WorkerPassword.Reveal(), secret), append(r.targets, t)
	}
	if r.targets == nil {
		return fmt.Errorf("%s does not exist; give the directory of an existing deployment, and its --env-name if it has one", r.envFile)
	}
	for i := range r.targets {
		if t := &r.targets[i]; isOpen(t.settings) {
			if err := t.planPassword(cmp.Or(secret, randomSecret())); err != nil {
				return err
			}
			secret = t.settings.WorkerPassword.Reveal()
		}
	}
	return nil
}

// planPassword adds secret to the target's settings. A password file that an interrupted run has
// left behind takes precedence.
func (t *passwordTarget) planPassword(secret string) (err error) {
	t.passwordFile = filepath.Join(filepath.Dir(t.envFile), t.instance, workerPassword)
	setting := config.Prefix + "WORKER_PASSWORD=" + secret
	if hasContent(t.passwordFile) {
		setting = workerPasswordSetting + "=" + t.passwordFile
	} else if err := checkWritable(filepath.Dir(t.passwordFile)); err != nil {
		return err
	}
	if err := checkFileWritable(t.envFile); err != nil {
		return err
	}
	t.settings, err = config.LoadPartial(append(slices.Clone(t.variables), setting))
	return err
}

func (r *runner) addWorkerPassword(context.Context) error {
	defer syscall.Umask(syscall.Umask(0o022))
	for _, t := range r.targets {
		if t.passwordFile == "" {
			r.log.Printf("%s: unchanged, because it leaves no port open", t.envFile)
		} else if err := r.closePorts(t); err != nil {
			return err
		}
		err := r.editOperatorShell(func(script string) string {
			if !loadsEnvFile(script, t.envFile) {
				return script
			}
			return r.withURLs(script, t.settings)
		})
		if err != nil {
			return err
		}
	}
	switch last := r.targets[len(r.targets)-1]; {
	case r.DryRun:
		r.log.Printf("nothing was changed")
	case last.instance != "":
		r.log.Printf("next: sudo systemctl daemon-reload && sudo systemctl restart fencerider@%s", last.instance)
	default:
		r.log.Printf("next, restart the sidecar and its worker; unless `fencerider exec` starts the worker, " +
			"first add the password to the worker's URLs: docs/security.md#require-a-worker-password")
	}
	return nil
}

// closePorts changes the env file last, so that the sidecar still starts after an interruption.
func (r *runner) closePorts(t passwordTarget) error {
	if err := r.createFile(t.passwordFile, t.settings.WorkerPassword.Reveal(), 0o600); err != nil {
		return err
	}
	model := cmp.Or(config.Lookup(t.variables, config.Prefix+"VALKEY_PASSWORD_FILE"), t.envFile)
	if err := r.log.Do(func() error { return copyAccess(model, t.passwordFile) }); err != nil {
		return err
	}
	if t.instance != "" {
		if err := r.passPasswordToUnits(t); err != nil {
			return err
		}
	}
	return r.log.Apply(func() error { return appendLines(t.envFile, variableLine(workerPasswordSetting, t.passwordFile)) },
		"%s: added %s", t.envFile, workerPasswordSetting)
}

// copyAccess gives a secret the owner and the group's read permission of a file that the sidecar
// already reads, because the sidecar may run as another user than setup.
func copyAccess(model, secret string) error {
	about, err := os.Stat(model)
	if err != nil {
		return err
	}
	owner, isUnix := about.Sys().(*syscall.Stat_t)
	// Only root can give a file away. Any other user remains the secret's only reader.
	if isUnix && os.Chown(secret, int(owner.Uid), int(owner.Gid)) == nil && about.Mode()&0o044 == 0o040 {
		return os.Chmod(secret, 0o640)
	}
	return nil
}

// passPasswordToUnits makes the password a credential of the sidecar's unit, and adds it to the
// URLs of the worker's unit.
func (r *runner) passPasswordToUnits(t passwordTarget) error {
	dropIns := filepath.Join(filepath.Dir(t.envFile), "../systemd/system/fencerider@"+t.instance+".service.d")
	if err := r.createDirectory(dropIns, 0o755); err != nil {
		return err
	}
	credential := "[Service]\nLoadCredential=" + workerPassword + ":" + t.passwordFile + "\n"
	if err := r.createFile(filepath.Join(dropIns, workerPassword+".conf"), credential, 0o644); err != nil {
		return err
	}
	path := strings.TrimSuffix(t.envFile, ".env") + ".worker.env"
	old, err := readFile(path)
	if err != nil {
		return err
	}
	next := r.withPassword(config.NormalizeText(old), t.settings)
	if next == old {
		return nil
	}
	return r.log.Apply(func() error { return overwriteSecret(path, next) }, "%s: added the worker password to the sidecar's URLs", path)
}

// withPassword returns a worker's env file with the worker password in every URL that points to the
// sidecar. It adds the variables that the file leaves to the unit's defaults, which lack the
// password.
func (r *runner) withPassword(text string, c *config.Config) string {
	for _, v := range r.WorkerEnv(nil, nil, c) {
		name, value, _ := strings.Cut(v, "=")
		sidecar, _ := redirect.Parse(value)
		if sidecar.Userinfo == "" {
			continue
		}
		host, port, _ := net.SplitHostPort(sidecar.Host)
		hosts := regexp.QuoteMeta(sidecar.Host) + "|localhost:" + port
		if port == "5672" && strings.HasPrefix(sidecar.Scheme, "amqp") { // an AMQP URL may omit the default port
			hosts += "|" + regexp.QuoteMeta(host) + "|localhost"
		}
		schemes := map[bool]string{true: `https?|couchdb`, false: `(?:py)?amqps?`}[name == couchVariable]
		// Percent-encode the characters that are legal in a URL but special in an env file.
		login := strings.NewReplacer("$", "%24", ";", "%3B").Replace(sidecar.Userinfo)
		pattern := regexp.MustCompile(`\b(` + schemes + `)://(?:[^/@\s]*@)?(` + hosts + `)([^\w.:@-]|$)`)
		text = pattern.ReplaceAllString(text, "${1}://"+login+"${2}${3}")
		if !regexp.MustCompile(`(?m)^\s*` + name + `\s*=`).MatchString(text) {
			text = strings.TrimLeft(strings.TrimSuffix(text, "\n")+"\n", "\n") + variableLine(name, sidecar.Scheme+"://"+login+sidecar.Host) + "\n"
		}
	}
	return text
}
