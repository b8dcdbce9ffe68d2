package deploy

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/config"
)

// unit holds a unit file: the values of each setting, by section and name.
type unit map[string]map[string][]string

// readUnit reads a unit file. Unlike systemd, it fails at lines that are no section, comment or
// setting.
func readUnit(t *testing.T, path string) unit {
	t.Helper()
	u, section := unit{}, ""
	line := regexp.MustCompile(`^([A-Z][A-Za-z]+)=(.*)$`)
	for text := range strings.Lines(read(t, path)) {
		text = strings.TrimSuffix(text, "\n")
		switch m := line.FindStringSubmatch(text); {
		case text == "" || text[0] == '#':
		case strings.HasPrefix(text, "[") && strings.HasSuffix(text, "]"):
			section = strings.Trim(text, "[]")
			u[section] = map[string][]string{}
		case m == nil || section == "" || strings.HasSuffix(text, `\`):
			t.Errorf("%s: %q is not a setting", path, text)
		default:
			u[section][m[1]] = append(u[section][m[1]], m[2])
		}
	}
	return u
}

// has checks that settings of a section have exactly one value each, the wanted one.
func (u unit) has(t *testing.T, section string, want map[string]string) {
	t.Helper()
	for name, value := range want {
		if got := u[section][name]; !slices.Equal(got, []string{value}) {
			t.Errorf("%s= is %q, want %q", name, got, value)
		}
	}
}

// seconds returns a setting of the section Service that is a time, such as 30s.
func (u unit) seconds(t *testing.T, name string) time.Duration {
	t.Helper()
	d, err := time.ParseDuration(strings.Join(u["Service"][name], " "))
	require.NoError(t, err, name)
	return d
}

// confined lists the settings that limit the rights of both units.
var confined = map[string]string{
	"DynamicUser": "yes", "NoNewPrivileges": "yes", "ProtectSystem": "strict", "ProtectHome": "yes", "PrivateTmp": "yes", "PrivateDevices": "yes",
	"CapabilityBoundingSet": "", "RestrictAddressFamilies": "AF_UNIX AF_INET AF_INET6", "RestrictNamespaces": "yes", "RestrictSUIDSGID": "yes",
	"LockPersonality": "yes", "ProtectProc": "invisible", "SystemCallArchitectures": "native", "SystemCallErrorNumber": "EPERM",
}

// secretEnd makes a name long enough for a pepper.
const secretEnd = "-0123456789abcdef0123456789abcdef"

func TestSystemdSidecar(t *testing.T) {
	u := readUnit(t, "systemd/fencerider@.service")
	u.has(t, "Service", confined)
	u.has(t, "Service", map[string]string{
		// The sidecar notifies systemd when it runs. ExecStartPost waits for the lease.
		"Type": "notify", "NotifyAccess": "main", "WatchdogSec": "30s", "ExecReload": "/bin/kill -HUP $MAINPID", "ExecStart": "/usr/local/bin/fencerider run", "TimeoutStartSec": "infinity",
		"KillSignal": "SIGTERM", "Restart": "on-failure", "RestartPreventExitStatus": "2",
		"EnvironmentFile": "/etc/fencerider/%i.env", "RuntimeDirectory": "fencerider/%i", "RuntimeDirectoryMode": "0711",
		"StateDirectory": "fencerider/%i", "StateDirectoryMode": "0700", "MemoryDenyWriteExecute": "yes", "UMask": "0077", "User": "fencerider-%i",
	})
	if f := u["Service"]["SystemCallFilter"]; len(f) == 0 || f[0] != "@system-service" {
		t.Errorf("SystemCallFilter= %q", f)
	}

	// The variables of the env file override those of the unit.
	credentials := t.TempDir()
	env := []string{"CREDENTIALS_DIRECTORY=" + credentials}
	for _, v := range u["Service"]["Environment"] {
		env = append(env, strings.NewReplacer("%i", "a", "%t", "/run", "%S", "/var/lib", "%d", credentials).Replace(v))
	}
	for _, credential := range u["Service"]["LoadCredential"] {
		name, file, _ := strings.Cut(credential, ":")
		assert.Equal(t, "/etc/fencerider/%i/"+name, file)
		// systemd gives credentials the mode 0400, or 0440 where an access list names the reader.
		require.NoError(t, os.WriteFile(filepath.Join(credentials, name), []byte(name+secretEnd+"\n"), 0o440))
	}
	var secrets, open []string
	for _, v := range envFile(t, "systemd/a.env.example") {
		assert.NotRegexp(t, `://[^/@]*:[^/@]*@`, v, "a password")
		if name, file, _ := strings.Cut(v, "="); strings.HasPrefix(file, "/etc/fencerider/a/") {
			secrets = append(secrets, name+"="+filepath.Join(t.TempDir(), filepath.Base(file)))
		} else {
			open = append(open, v)
		}
	}
	// An env file of an earlier release names no secret.
	c, err := config.Load(slices.Concat(env, open))
	require.NoError(t, err)
	assert.Equal(t, "amqp-password"+secretEnd, c.AMQPPassword.Reveal())
	assert.False(t, c.HasAPIKeys())
	c, err = config.Load(slices.Concat(env, open, secrets))
	require.NoError(t, err)
	for name, secret := range map[string]config.Secret{
		"valkey-password": c.ValkeyPassword, "couchdb-password": c.CouchDBPassword, "amqp-password": c.AMQPPassword, "keys.json": c.APIKeys, "pepper": c.APIPepper,
	} {
		assert.Equal(t, name+secretEnd, secret.Reveal())
	}
	own := filepath.Join(t.TempDir(), "amqp-password")
	require.NoError(t, os.WriteFile(own, []byte("own"), 0o600))
	if c, err := config.Load(slices.Concat(env, open, []string{"FENCERIDER_AMQP_PASSWORD_FILE=" + own})); assert.NoError(t, err) {
		assert.Equal(t, "own", c.AMQPPassword.Reveal(), "a file that can be read comes before the credential")
	}
	assert.Equal(t, "/run/fencerider/a", c.SocketDir, "%s %s", c.StateFile, c.LeaseTargetID)
	assert.Equal(t, "/var/lib/fencerider/a/state.json", c.StateFile, "%s %s", c.SocketDir, c.LeaseTargetID)
	assert.NotEmpty(t, c.LeaseTargetID, "%s %s", c.SocketDir, c.StateFile)
	if c.LeaseOnLoss != "exit" || !c.WorkerEndsWithSidecar {
		t.Errorf("a lease that was lost stays lost: %s %v", c.LeaseOnLoss, c.WorkerEndsWithSidecar)
	}
	if stop := u.seconds(t, "TimeoutStopSec"); stop <= c.ShutdownTimeout {
		t.Errorf("it is killed after %v, and may take %v to end", stop, c.ShutdownTimeout)
	}

	// A missing password file gives an empty credential, which is a mistake only if its server is used.
	require.NoError(t, os.Remove(filepath.Join(credentials, "couchdb-password")))
	require.NoError(t, os.WriteFile(filepath.Join(credentials, "couchdb-password"), []byte("\n"), 0o440))
	_, err = config.Load(slices.Concat(env, open))
	assert.ErrorContains(t, err, "COUCHDB_PASSWORD_FILE")

	// ExecStartPost runs without the passwords.
	assert.Regexp(t, `^/usr/bin/env -i( FENCERIDER_(SOCKET_DIR|CONTROL_SOCKET)=\S+)+ /usr/local/bin/fencerider wait --max \w+$`, u["Service"]["ExecStartPost"][0])
	_, err = config.Load(open)
	assert.NoError(t, err, "without the secrets")
}

func TestSystemdWorker(t *testing.T) {
	u := readUnit(t, "systemd/worker@.service")
	u.has(t, "Unit", map[string]string{"BindsTo": "fencerider@%i.service", "After": "fencerider@%i.service"})
	u.has(t, "Service", confined)
	u.has(t, "Service", map[string]string{
		"IPAddressDeny": "any", "IPAddressAllow": "localhost", "User": "worker-%i", "SystemCallFilter": "@system-service",
		"InaccessiblePaths": "-/etc/fencerider",
		"ExecStartPre":      "-+/usr/bin/env FENCERIDER_SOCKET_DIR=%t/fencerider/%i /usr/local/bin/fencerider begin",
	})
	u.has(t, "Install", map[string]string{"WantedBy": "fencerider@%i.service"})
	c, err := config.Load(slices.DeleteFunc(envFile(t, "systemd/a.env.example"), func(v string) bool { return strings.Contains(v, "_FILE=") }))
	require.NoError(t, err)
	if want := []string{"COUCHDB_URL=http://" + c.CouchListen, "AMQP_URL=amqp://" + c.AMQPListen}; !slices.Equal(u["Service"]["Environment"], want) {
		t.Errorf("the worker gets %q, want %q", u["Service"]["Environment"], want)
	}
}

func TestSystemdQueueWorker(t *testing.T) {
	u := readUnit(t, "systemd/queue-worker@.service")
	u.has(t, "Unit", map[string]string{"BindsTo": "fencerider@%i.service", "After": "fencerider@%i.service"})
	u.has(t, "Service", confined)
	u.has(t, "Service", map[string]string{
		"IPAddressDeny": "any", "IPAddressAllow": "localhost", "User": "worker-%i", "InaccessiblePaths": "-/etc/fencerider",
		"ExecStart": "/usr/local/bin/fencerider follow --restart --grace 5m -- $WORKER_COMMAND", "KillMode": "mixed",
		"SuccessExitStatus": "143", "RestartForceExitStatus": "143",
	})
	u.has(t, "Install", map[string]string{"WantedBy": "fencerider@%i.service"})

	assert.Greater(t, u.seconds(t, "TimeoutStopSec"), 5*time.Minute, "systemd must wait for longer than --grace")
	assert.Contains(t, read(t, "nfpm.yaml"), "dst: /usr/lib/systemd/system/queue-worker@.service")
}

// envFile returns the lines NAME=value of a file.
func envFile(t *testing.T, path string) []string {
	t.Helper()
	var out []string
	for line := range strings.Lines(read(t, path)) {
		if line = strings.TrimSpace(line); line != "" && !strings.HasPrefix(line, "#") {
			out = append(out, line)
		}
	}
	return out
}
