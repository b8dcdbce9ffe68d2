package deploy

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// machine is a folder that stands for the root of a machine, with programs that the test writes.
type machine struct {
	t    *testing.T
	root string
}

func newMachine(t *testing.T) machine {
	t.Helper()
	m := machine{t, t.TempDir()}
	require.NoError(t, os.MkdirAll(m.path(""), 0o755))
	return m
}

func (m machine) path(program string) string { return filepath.Join(m.root, "usr/sbin", program) }

// program installs a shell script.
func (m machine) program(name, script string) {
	m.t.Helper()
	require.NoError(m.t, os.WriteFile(m.path(name), []byte("#!/bin/sh\n"+script+"\n"), 0o755))
}

// run runs a line of bash, which finds the machine's programs first.
func (m machine) run(line string) (string, error) {
	cmd := exec.Command("bash", "-c", line)
	cmd.Env = append(os.Environ(), "DPKG_ROOT="+m.root, "PATH="+m.path("")+":"+os.Getenv("PATH"))
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func TestInstallationRemovesItsPolicyAtEveryExit(t *testing.T) {
	for _, end := range []string{"exit 0", "exit 100", "kill -TERM $PPID", "kill -INT $PPID", "kill -HUP $PPID"} {
		m := newMachine(t)
		m.program("apt-get", `"$DPKG_ROOT/usr/sbin/policy-rc.d"; echo "policy says $?" >&2; `+end)
		if out, _ := m.run("./apt.sh hello"); !strings.Contains(out, "policy says 101") {
			t.Errorf("%s: a package may start its server: %s", end, out)
		}
		if _, err := os.Stat(m.path("policy-rc.d")); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("%s: the policy stays: %v", end, err)
		}
	}
}

func TestInstallationThatIsKilledStopsNoLaterService(t *testing.T) {
	m := newMachine(t)
	m.program("apt-get", "kill -KILL $PPID")
	if out, err := m.run("./apt.sh hello"); err == nil {
		t.Fatalf("the script was not killed: %s", out)
	}
	if out, err := m.run(m.path("policy-rc.d") + " ssh restart"); err != nil {
		t.Errorf("the policy that was left forbids a restart: %v %s", err, out)
	}
}

func TestInstallationKeepsTheAdministratorsPolicy(t *testing.T) {
	m := newMachine(t)
	m.program("apt-get", "exit 0")
	m.program("policy-rc.d", "exit 104")
	out, err := m.run("./apt.sh hello")
	require.NoError(t, err, out)
	if got := read(t, m.path("policy-rc.d")); got != "#!/bin/sh\nexit 104\n" {
		t.Errorf("the policy is %q", got)
	}
}

func TestInstallationUsesSudoOnlyForMissingPackages(t *testing.T) {
	m := newMachine(t)
	m.program("id", "echo 1000")
	m.program("sudo", `echo "as root: ${1##*/} $2"`)
	if out, err := m.run(". ./programs.sh; install"); err != nil || out != "" {
		t.Errorf("nothing is missing: %v %s", err, out)
	}
	if out, err := m.run(". ./programs.sh; install hello"); err != nil || out != "services: installing hello, with sudo\nas root: apt.sh hello\n" {
		t.Errorf("a package is missing: %v %s", err, out)
	}
}

func TestInstallationOfCouchDBThatFailsIsAnError(t *testing.T) {
	m := newMachine(t)
	m.program("micromamba", "exit 1")
	out, err := m.run(`. ./programs.sh; cache=$DPKG_ROOT couchdb_kind=conda-forge FENCERIDER_TEST_COUCHDB=; install_couchdb`)
	assert.Error(t, err, out)
	assert.Contains(t, out, "error: CouchDB could not be installed", "%v", err)
}

func TestNextCouchDBIsTakenIfTheImageFails(t *testing.T) {
	const next = "could not be pulled or started; taking conda-forge instead\ninstalls conda-forge\nruns conda-forge"
	for name, c := range map[string]struct{ docker, curl, chosen, says string }{
		"it runs":             {`case "$*" in *library/couchdb:*) echo id ;; *) exit 1 ;; esac`, "exit 0", "", "runs container"},
		"it cannot be pulled": {"exit 125", "exit 7", "", next},
		"it exits at once":    {`[ "$1" = run ] && echo id`, "exit 7", "", next},
		"the user demands it": {"exit 125", "exit 7", "container", "started; without FENCERIDER_TEST_COUCHDB"},
	} {
		m := newMachine(t)
		m.program("docker", c.docker)
		m.program("curl", c.curl)
		m.program("micromamba", "exit 0")

		out, err := m.run(`set -eu; . ./programs.sh; couchdb_kind=container FENCERIDER_TEST_COUCHDB=` + c.chosen + `
			install_couchdb() { echo "installs $couchdb_kind"; }
			try_couchdb_image "$DPKG_ROOT/container" 1 secret; echo "runs $couchdb_kind"`)

		assert.Contains(t, out, c.says, name)
		assert.Equal(t, c.chosen != "", err != nil, name)
	}
}
