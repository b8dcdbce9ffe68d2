package setup

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/starintel/fencerider/cmd/fencerider/internal/doctor"
	"github.com/starintel/fencerider/config"
	"github.com/starintel/fencerider/proxy/display"
)

const (
	workerPasswordSetting = config.Prefix + "WORKER_PASSWORD_FILE"
	couchVariable         = "COUCHDB_URL"
)

// loginPort is a listener at which the sidecar logs in to a server with its own credentials.
type loginPort struct {
	// variable is the environment variable in which a worker finds the listener's URL.
	server, variable, address string
}

func loginPorts(c *config.Config) (ports []loginPort) {
	if c.CouchLogin == "sidecar" {
		ports = append(ports, loginPort{"CouchDB", couchVariable, c.CouchListen})
	}
	if c.AMQPLogin == "sidecar" {
		ports = append(ports, loginPort{"RabbitMQ", "AMQP_URL", c.AMQPListen})
	}
	return ports
}

// isOpen reports whether a sidecar lets any client use its credentials.
func isOpen(c *config.Config) bool {
	return loginPorts(c) != nil && c.WorkerPassword.Reveal() == "" && c.WorkersFile == ""
}

// CheckOpenPorts reports the ports at which any local user can use the sidecar's credentials, with
// the command that closes them. envFiles lists the files from which the settings were read.
func CheckOpenPorts(c *config.Config, envFiles ...string) []doctor.Finding {
	if !isOpen(c) {
		return nil
	}
	for _, path := range slices.Backward(envFiles) {
		text, _ := readFile(path) // a pipe or /dev/stdin can't be edited, so it counts as the environment
		file, name := envDraft{old: text}, filepath.Base(path)
		dir, err := filepath.Abs(filepath.Dir(path))
		if err == nil && dir != "/dev" && matchesFully(envFileName, name) && (file.has("COUCH_LOGIN") || file.has("AMQP_LOGIN")) {
			return []doctor.Finding{openPorts(c, closingCommand(dir, name, ""))}
		}
	}
	f := openPorts(c, "export "+config.Prefix+"WORKER_PASSWORD=$(od -An -N32 -tx1 /dev/urandom | tr -d ' \\n')")
	// The Helm chart, `fencerider inject` and the Compose file set a probe token instead of using an
	// env file. Their sidecars listen on the loopback address of a network that belongs to one pod.
	if c.ProbeToken.Reveal() != "" {
		f.State, f.Found = doctor.NotChecked, "no worker password is set, which is safe only if the sidecar and its worker have their own network, as in a pod"
		f.Do = "if they share the host's network, see docs/security.md#require-a-worker-password"
	}
	return []doctor.Finding{f}
}

func openPorts(c *config.Config, command string) doctor.Finding {
	var ports []string
	for _, p := range loginPorts(c) {
		ports = append(ports, p.server+" at "+p.address)
	}
	return doctor.Finding{
		Check: "worker password", State: doctor.Failed,
		Found: workerPasswordSetting + " is not set, so any user of this machine can use the sidecar's credentials through its open ports: " +
			strings.Join(ports, ", "),
		Do: "run this command, then restart the sidecar and its worker: " + command,
	}
}

// operatorInstance matches the systemd instance whose settings an operator.sh uses.
var operatorInstance = regexp.MustCompile(`local run=\(sudo .*/(` + instanceName + `)\.env\)`)

// closingCommand returns the command that adds a worker password to an env file, and to the systemd
// instance that was installed from the file. If instance is empty, operator.sh names it.
func closingCommand(dir, name, instance string) string {
	script, _ := readFile(filepath.Join(dir, operatorFile))
	if m := operatorInstance.FindStringSubmatch(script); m != nil && instance == "" {
		instance = m[1]
	}
	command := "fencerider setup " + display.ShellWord(dir) + " --add-worker-password"
	if name != defaultEnvName {
		command += " --env-name " + name
	}
	if instance != "" {
		command += " --systemd " + instance
	}
	if instance != "" || instanceOf(filepath.Join(dir, name)) != "" {
		return "sudo " + command
	}
	return command
}

// instanceOf returns the name of the systemd instance that reads an env file, or "" if the file
// doesn't belong to the units.
func instanceOf(envFile string) string {
	secrets, isEnv := strings.CutSuffix(envFile, ".env")
	if _, err := os.Stat(filepath.Join(secrets, valkeyPassword)); err != nil || !isEnv || !strings.HasSuffix(filepath.Dir(envFile), unitDirectory) {
		return ""
	}
	return filepath.Base(secrets)
}
