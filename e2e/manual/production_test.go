package manual

import (
	"cmp"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// emptyValkey starts a Valkey with its defaults and an administrator's password, and returns its address.
func emptyValkey(t *testing.T, password string) *valkeyServer {
	t.Helper()
	v := &valkeyServer{t: t, dir: t.TempDir(), address: harness.FreeAddr(t)}
	host, port, _ := net.SplitHostPort(v.address)
	harness.MustWrite(t, filepath.Join(v.dir, "valkey.conf"), fmt.Sprintf("bind %s\nport %s\ndir %q\nrequirepass %s\n", host, port, v.dir, password))
	v.start()
	t.Cleanup(v.kill)
	return v
}

// valkeyServer is a server that keeps the settings that a page has written to its file.
type valkeyServer struct {
	t            *testing.T
	dir, address string
	args         []string
	process      *exec.Cmd
}

func (v *valkeyServer) start() {
	v.t.Helper()
	out := &harness.Output{}
	v.process = exec.Command(leasetest.Service(v.t, "FENCERIDER_TEST_VALKEY_SERVER"), filepath.Join(v.dir, "valkey.conf"))
	v.process.Args = append(v.process.Args, v.args...)
	v.process.Stdout = out
	require.NoError(v.t, v.process.Start())
	leasetest.Eventually(v.t, "Valkey has started", func() bool { return strings.Contains(out.String(), "Ready to accept") })
}

func (v *valkeyServer) kill() { _, _ = v.process.Process.Kill(), v.process.Wait() }

// restartWith shuts the server down, and starts it with further arguments.
func (v *valkeyServer) restartWith(args ...string) {
	v.t.Helper()
	require.NoError(v.t, v.process.Process.Signal(os.Interrupt))
	require.NoError(v.t, v.process.Wait())
	v.args = append(v.args, args...)
	v.start()
}

// backup copies the data during a restart. restore restarts the server with that copy.
func (v *valkeyServer) backup() (restore func()) {
	data, copied := filepath.Join(v.dir, "appendonlydir"), filepath.Join(v.dir, "backup")
	v.kill()
	harness.CopyTree(v.t, data, copied)
	v.start()
	return func() {
		v.kill()
		require.NoError(v.t, os.RemoveAll(data))
		require.NoError(v.t, os.Rename(copied, data))
		v.start()
	}
}

// TestPageOfProductionRunsAsPrinted gives the page an empty Valkey. At the other servers, which tests share, the page's user,
// databases and queue get names of this test. `make release-check` names an installed binary and its files.
func TestPageOfProductionRunsAsPrinted(t *testing.T) {
	t.Parallel()
	leasetest.Needs(t, harness.Python, "-c", "import kombu, celery")
	binary := os.Getenv("FENCERIDER_TEST_BINARY")
	if binary == "" {
		binary = harness.Built(t, "plain")
	}
	files, _ := filepath.Abs(cmp.Or(os.Getenv("FENCERIDER_TEST_FILES"), "."))
	x := newTerminalOf(t, worldWithoutDatabase(t), binary, files)
	services, _ := filepath.Abs("deploy/services.sh")
	ctl := []string{services, "ctl", leasetest.Service(t, "FENCERIDER_TEST_SERVICES_DIR")}
	user, registry := x.DB, &harness.World{T: t, Couch: x.Couch, DB: x.DB + "-registry"}
	t.Cleanup(func() {
		_, _ = registry.Do(registry.Bare(), http.MethodDelete, "", "")
		_ = exec.Command(ctl[0], append(ctl[1:], "delete_user", user)...).Run()
		_ = x.Channel.ExchangeDelete(x.Queue, false, false)
		if log, err := os.ReadFile(x.dir + "/fencerider/worker.log"); err == nil && t.Failed() {
			t.Logf("%s", log)
		}
	})
	password, _ := x.Couch.User.Password()
	x.names = strings.NewReplacer(
		"/usr/share/fencerider", files, "valkey.internal:6379", emptyValkey(t, "secret").address, "couchdb.internal:5984", x.Couch.Host,
		"couchdb_admin=admin couchdb_admin_password=secret", "couchdb_admin="+x.Couch.User.Username()+" couchdb_admin_password="+password,
		"rabbit.internal:5672", x.AMQP.Host, "=rabbitmqctl", "='"+strings.Join(ctl, " ")+"'",
		"127.0.0.1:5985", harness.FreeAddr(t), "127.0.0.1:5673", harness.FreeAddr(t),
		"127.0.0.1:5986", harness.FreeAddr(t), "127.0.0.1:5674", harness.FreeAddr(t), "127.0.0.1:9465", harness.FreeAddr(t),
		"new_user=fencerider", "new_user="+user, "celery -A", "python3 -m celery -A",
		"$files/"+examplePolicy, x.dir+"/"+examplePolicy,
		"http://fencerider@", "http://"+user+"@", "amqp://fencerider@", "amqp://"+user+"@", "results", x.DB, "jobs", x.Queue,
	)
	x.env = append(x.env, "HOME="+x.dir, "SIDECAR_USER="+user, "REGISTRY_DATABASE="+registry.DB,
		"FENCERIDER_REGISTRY_DATABASE="+registry.DB, "FENCERIDER_ADMIN_LISTEN="+harness.FreeAddr(t))
	_, steps, _ := strings.Cut(x.read(files+"/docs/production.md"), "\n## 1. ")
	steps, _, _ = strings.Cut(steps, "\n## systemd\n")
	var commands strings.Builder
	for _, line := range regexp.MustCompile(`(?m)^    (.*\n)`).FindAllStringSubmatch(steps, -1) {
		commands.WriteString(line[1])
	}
	run := x.start(commands.String() + "wait")
	// Each step has its own time, since a busy machine takes long for all of them.
	run.says("database "+x.DB+": created", "user "+user+": may read", " 0 failed", "the policy fits", `"order_id":"order-1"`, `"order_id":"order-2"`)
	run.ends(0, "exitcode 75")
	assert.NotContains(t, x.Direct(http.MethodGet, "/order-0", "", http.StatusOK).Body, "fencing_token", "the first job is only observed")
	x.stamped("order-1", `"count":1`)
	assert.Positive(t, x.Stamp("order-1")>>40, "the epoch is above that of dev")
	x.stamped("order-2", `"count":1`)
	assert.Greater(t, x.Stamp("order-2"), x.Stamp("order-1"), "the first run of order-2 has written")

	// Further recipes continue the page's shell.
	definitions := regexp.MustCompile(`(?m)^(\w+\(\) \{|export ).*\n`).FindAllString(commands.String(), -1)
	shell := x.typed(files+"/docs/production.md", "1. Name your servers") + strings.Join(definitions, "") + "umask 077; cd ~/fencerider\n"
	takeLeaseAway(x, files, shell)
	t.Cleanup(func() { _ = exec.Command(ctl[0], append(ctl[1:], "delete_user", x.sidecarUser())...).Run() })
	for round := range 2 {
		changePasswords(x, files, shell, round)
	}
	runSecondSidecar(x, files, shell)
}

// The lines with which the page starts and stops its worker.
const (
	startWorker = "start\n"
	stopWorker  = "kill $!; wait\n"
)

// sidecarUser returns the RabbitMQ user in the page's env file.
func (x *terminal) sidecarUser() string {
	return regexp.MustCompile(`amqp://(.*)@`).FindStringSubmatch(x.read(x.dir + "/fencerider/fencerider.env"))[1]
}

// takeLeaseAway follows docs/operations.md, and removes the job that has lost its lease.
func takeLeaseAway(x *terminal, files, shell string) {
	steps := x.typed(files+"/docs/api-keys.md", "The operator's API key") + x.typed(files+"/docs/operations.md", "Taking a lease away")

	run := x.start(shell + steps)
	run.says("was created", "default/order-3")
	run.ends(0, "released")

	x.Direct(http.MethodGet, "/order-3", "", http.StatusNotFound)
	leasetest.Eventually(x.T, "the job is back in its queue", func() bool {
		purged, err := x.Channel.QueuePurge(x.Queue, false)
		return err == nil && purged == 1
	})
}

// changePasswords follows docs/operations.md. One job runs before the sidecar's restart, and one when the old logins are gone.
func changePasswords(x *terminal, files, shell string, round int) {
	steps := x.shown(files+"/docs/operations.md", "Changing a password")
	require.Len(x.T, steps, 4)
	job := func(id string) string { return fmt.Sprintf("ship %[1]s; await %[1]s\n", id) }
	oldUser, before, after := x.sidecarUser(), fmt.Sprint("before-", round), fmt.Sprint("after-", round)

	run := x.start(shell + startWorker + steps[0] + steps[1] + steps[2] + job(before) + stopWorker + startWorker + steps[3] + job(after) + stopWorker)
	run.says(": may read", " 0 failed", before, after)
	run.ends(0)

	x.stamped(before, before)
	x.stamped(after, after)
	assert.NotEqual(x.T, oldUser, x.sidecarUser())
	accounts := harness.World{T: x.T, Couch: x.Couch, DB: "_users"}
	accounts.Direct(http.MethodGet, "/org.couchdb.user:"+oldUser, "", http.StatusNotFound)
	assert.NoFileExists(x.T, x.dir+"/fencerider/admin.netrc")
}

// runSecondSidecar runs the worker of a fixed key beside the page's worker.
func runSecondSidecar(x *terminal, files, shell string) {
	const fixedWorker = `sed -i /FENCERIDER_POLICY_FILE/d fencerider.env
printf '#!/bin/sh\ncurl -sf -X PUT ${COUCHDB_URL%%/}/results/fixed -d {}' >worker; chmod +x worker
`
	addresses := x.typed(files+"/docs/production.md", "Several sidecars on one machine")

	x.start(shell + startWorker + addresses + fixedWorker + x.firstExample(files+"/docs/without-a-queue.md") + stopWorker).ends(0)

	x.stamped("fixed", "fixed")
}
