package deploy

import (
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/starintel/fencerider/config"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// read returns the content of a file; its path begins in this folder.
func read(t *testing.T, path string) string {
	t.Helper()
	b, err := os.ReadFile(path)
	require.NoError(t, err)
	return string(b)
}

func TestComposeFileIsValid(t *testing.T) {
	var file struct {
		Services map[string]struct {
			Image       string                            `yaml:"image"`
			Build       map[string]string                 `yaml:"build"`
			Environment map[string]string                 `yaml:"environment"`
			Volumes     []string                          `yaml:"volumes"`
			Ports       []string                          `yaml:"ports"`
			Hostname    string                            `yaml:"hostname"`
			Network     string                            `yaml:"network_mode"`
			Restart     string                            `yaml:"restart"`
			Entrypoint  []string                          `yaml:"entrypoint"`
			Grace       string                            `yaml:"stop_grace_period"`
			DependsOn   map[string]struct{ Restart bool } `yaml:"depends_on"`
		} `yaml:"services"`
	}
	require.NoError(t, yaml.Unmarshal([]byte(read(t, "compose.yaml")), &file))
	for _, name := range []string{"valkey", "rabbitmq", "couchdb", "init", "sidecar-a", "worker-a", "sidecar-b", "worker-b"} {
		if _, ok := file.Services[name]; !ok {
			t.Errorf("no service %s", name)
		}
	}
	known := config.Names()
	for name, s := range file.Services {
		if (s.Image == "") == (s.Build == nil) {
			t.Errorf("%s has neither an image nor a build, or both", name)
		}
		if runsOnce := name == "init" || name == "setup"; !runsOnce {
			assert.Equal(t, "unless-stopped", s.Restart, "%s must come back after a reboot", name)
		}
		for v := range s.Environment {
			if strings.HasPrefix(v, config.Prefix) && v != config.Prefix+"EVENTS_SOCKET" && !slices.Contains(known, v) {
				t.Errorf("%s sets %s, which is not a setting", name, v)
			}
		}
		for _, v := range s.Volumes {
			if src, _, _ := strings.Cut(v, ":"); strings.HasPrefix(src, "./") {
				assert.DirExists(t, src, "%s would miss that a mounted file is replaced", name)
			}
		}
	}
	assert.Regexp(t, `^rabbitmq:\d+\.\d+\.\d+$`, file.Services["rabbitmq"].Image, "a shorter tag moves to untested versions")
	require.Len(t, file.Services["rabbitmq"].Ports, 1)
	onHost := strings.TrimSuffix(file.Services["rabbitmq"].Ports[0], ":5672")
	assert.Regexp(t, `^127\.0\.0\.1:\d+$`, onHost, "other machines could publish past the sidecars")
	assert.Contains(t, read(t, "../docs/runbook.md"), "FENCERIDER_AMQP_URL=amqp://"+onHost)
	if file.Services["rabbitmq"].Hostname == "" {
		t.Error("the broker forgets everything with its container")
	}
	// A worker restarts after a lost lease, and must also reach a sidecar that has restarted.
	for _, replica := range []string{"a", "b"} {
		sidecar, worker := file.Services["sidecar-"+replica], file.Services["worker-"+replica]
		assert.Equal(t, "service:pod-"+replica, sidecar.Network)
		assert.Equal(t, sidecar.Network, worker.Network)
		assert.True(t, worker.DependsOn["sidecar-"+replica].Restart, "the worker stops before its sidecar is replaced")
		assert.Contains(t, strings.Join(worker.Entrypoint, " "), "--grace "+worker.Grace+" --")
		if sidecar.Restart == "" || worker.Restart == "" || !slices.Equal(worker.Entrypoint[:3], []string{"fencerider", "follow", "--restart"}) {
			t.Errorf("nobody restarts the worker: %+v", worker)
		}
	}
	// The sidecar must start with these settings.
	var env []string
	for k, v := range file.Services["sidecar-a"].Environment {
		env = append(env, k+"="+regexp.MustCompile(`\$\{[A-Z_]+:-([^}]*)\}`).ReplaceAllString(v, "$1"))
	}
	_, err := config.Load(env)
	assert.NoError(t, err, "the sidecar's settings")
}

func TestDockerfileBuildsWithTheModulesGo(t *testing.T) {
	m := regexp.MustCompile(`(?m)^go (\S+)$`).FindStringSubmatch(read(t, "../go.mod"))
	if m == nil || !strings.Contains(read(t, "../Dockerfile"), "FROM golang:"+m[1]+" ") {
		t.Errorf("Dockerfile and go.mod name different versions of Go")
	}
}

// A setup lets Valkey rewrite its file.
func TestValkeyOfTheTestsRunsOnACopyOfTheShippedSettings(t *testing.T) {
	admin := leasetest.Service(t, "FENCERIDER_TEST_VALKEY_ADMIN_URL")

	info, err := exec.Command("valkey-cli", "-u", admin, "info", "server").Output()

	require.NoError(t, err)
	assert.Contains(t, string(info), "config_file:"+leasetest.Service(t, "FENCERIDER_TEST_SERVICES_DIR")+"/")
}

func TestShippedValkeySettingsMeetTheStoreRequirements(t *testing.T) {
	conf := read(t, "valkey/valkey.conf")
	for _, line := range []string{"appendonly yes", "maxmemory-policy noeviction", "appendfsync always"} {
		if !strings.Contains(conf, "\n"+line+"\n") {
			t.Errorf("valkey.conf lacks %q", line)
		}
	}
	// Valkey reads its append-only file with the rights of default, so this user needs every right.
	others, ok := strings.CutPrefix(read(t, "valkey/users.acl"), "user default off ~* &* +@all\n")
	if !ok {
		t.Error("users.acl does not begin with a default user that is off and may do everything")
	}
	for _, forbidden := range []string{"+@all", "allkeys", "+config", "+flushall", "+keys", "nopass"} {
		if strings.Contains(others, forbidden) {
			t.Errorf("users.acl grants %s", forbidden)
		}
	}
	// The variant for StarIntel is the same list, but StarIntel logs in as default, and our user has two more kinds of keys.
	more, ok := strings.CutPrefix(read(t, "valkey/users-starintel.acl"), "user default on #@STARINTEL_PASSWORD_SHA256@ ~* &* +@all\n"+strings.TrimSuffix(others, "\n"))
	if want := " +acl|getuser (~starintel:target-lease:v1:{*}:lease ~starintel:target-lease:v1:{*}:fence resetchannels -@all +get +set +del +pexpiretime)\n"; !ok || more != want {
		t.Errorf("users-starintel.acl is not users.acl with %q", want)
	}
}

func TestScriptsParse(t *testing.T) {
	for _, f := range []string{"services.sh", "programs.sh", "go.sh", "test.sh", "check.sh", "demo/run.sh", "examples/worker.sh", "couchdb/setup.sh", "rabbitmq/setup.sh", "gate.sh", "plan.sh", "released.sh", "../.ci/run", "../.ci/night"} {
		out, err := exec.Command("bash", "-n", f).CombinedOutput()
		assert.NoError(t, err, "%s: %s", f, out)
	}
}

func TestLockFileNamesNoOtherRegistry(t *testing.T) {
	for m := range strings.SplitSeq(read(t, "pouchdb/package-lock.json"), "\n") {
		if strings.Contains(m, `"resolved"`) {
			t.Fatalf("the lock file names where a package was fetched from: %s", strings.TrimSpace(m))
		}
	}
}

func TestListOfNeedsNamesTestsThatExist(t *testing.T) {
	declared, err := exec.Command("grep", "-rhoE", "--include=*_test.go", "--exclude-dir=.cache", "--exclude-dir=node_modules", `^func Test\w+`, "..").Output()
	require.NoError(t, err)
	for line := range strings.Lines(read(t, "test-needs.txt")) {
		if strings.HasPrefix(line, "#") {
			continue
		}
		columns := strings.Fields(line)
		if len(columns) < 3 || !slices.Contains([]string{"couchdb", "root", "transient"}, columns[0]) {
			t.Fatalf("want a need, a test and a reason: %q", line)
		}
		name, _, _ := strings.Cut(columns[1], "/")
		if n := strings.Count(string(declared), "func "+name+"\n"); n != 1 {
			t.Errorf("%d tests have the name %s", n, name)
		}
	}
}
