package systemd

import (
	"fmt"
	"net/url"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

const (
	sidecar = "fencerider@a"
	// key is the fixed key of a.env.example. The job and the fenced document have that name, too.
	key = "target-1"
	// policy lets a write acquire its lease, so only the sidecar's memory of a stale attempt can refuse that job's write.
	policy = `version: 2
defaults: {tenant_id: tenant, program_id: program, target_namespace: ns, actor_name: actor}
rabbit: {acks: [{queue: "*", identity: {target_id: "{body.key}"}, acquire: on_delivery}]}
couch:
  rules: [{database: "*", documents: "target-*", identity: {target_id: target-1}, acquire: on_write}]
  unmatched: pass`
)

// pair is the unit of a sidecar and that of its worker.
type pair struct {
	*harness.World
	t       *testing.T
	machine *machine
	// worker is the worker's unit, and pid its present process.
	worker, pid string
}

// start installs an example of settings with the addresses of a new world, and starts the units.
func (m *machine) start(t *testing.T, worker, example string, settings ...string) *pair {
	t.Helper()
	p := &pair{World: harness.NewWorld(t), t: t, machine: m, worker: worker}
	t.Cleanup(p.remove)
	shipped, err := os.ReadFile("deploy/systemd/" + example)
	require.NoError(t, err)

	p.run("mkdir -p -m 700 /etc/fencerider/a")
	for name, password := range harness.Passwords(p.World) {
		m.write(t, "/etc/fencerider/a/"+name, password)
	}
	m.write(t, "/etc/fencerider/policy.yaml", policy)
	m.write(t, "/etc/fencerider/a.worker.env", "WORKER_COMMAND=/usr/local/bin/worker", "PORT=8000", "DATABASE="+p.DB, "QUEUE="+p.Queue)
	own := []string{
		"VALKEY_URL=" + fromInside(p.Valkey), "COUCHDB_URL=" + fromInside(p.Couch), "AMQP_URL=" + fromInside(p.AMQP),
		"NAMESPACE=" + p.Namespace, "COUCH_LOGIN=sidecar", "AMQP_LOGIN=sidecar", "API_KEYS_FILE=", "API_PEPPER_FILE=", "WORKER_UID=999",
		"TTL_DEFAULT=2m", "DEADLINE_DEFAULT=30s", "WRITE_TIMEOUT=1m",
		"LEASE_TENANT_ID=tenant", "LEASE_PROGRAM_ID=program", "LEASE_TARGET_NAMESPACE=ns", "LEASE_ACTOR_NAME=actor",
	}
	lines := []string{string(shipped)}
	for _, setting := range append(own, settings...) {
		lines = append(lines, "FENCERIDER_"+setting)
	}
	m.write(t, "/etc/fencerider/a.env", lines...)

	p.run("systemctl enable --now " + sidecar + " " + worker)
	p.awaitNewWorker()
	return p
}

// startFromSetup installs a directory with a private key, a worker's password and a password of the registry, and starts the units.
func (m *machine) startFromSetup(t *testing.T) *pair {
	t.Helper()
	const installed = "/etc/fencerider /etc/systemd/system/fencerider@a.service.d"
	p := &pair{World: harness.NewWorld(t), t: t, machine: m, worker: "queue-worker@a"}
	t.Cleanup(func() { p.remove(); p.run("rm -rf " + installed) })
	dir, certificate := t.TempDir(), leasetest.NewAuthority(t).Issue("sidecar")
	harness.CreateOperatorKey(t, dir)
	files := map[string]string{"POLICY": policy, "WORKER_PASSWORD": "guarded", "REGISTRY_PASSWORD": harness.Passwords(p.World)["couchdb-password"]}
	for name, password := range harness.Passwords(p.World) {
		files[strings.ToUpper(strings.ReplaceAll(name, "-", "_"))] = password
	}
	for setting, path := range map[string]string{
		"API_TLS_CERT": certificate.CertFile, "API_TLS_KEY": certificate.KeyFile, "API_KEYS": dir + "/keys.json", "API_PEPPER": dir + "/pepper",
	} {
		text, err := os.ReadFile(path)
		require.NoError(t, err)
		files[setting] = strings.TrimSpace(string(text))
	}
	settings := []string{
		"VALKEY_URL=" + fromInside(p.Valkey), "COUCHDB_URL=" + fromInside(p.Couch), "REGISTRY_URL=" + fromInside(p.Couch),
		"AMQP_URL=" + strings.TrimSuffix(fromInside(p.AMQP), "/"), // as the setup writes it; amqp-consume would ask for an empty virtual host
		"NAMESPACE=" + p.Namespace, "COUCH_LOGIN=sidecar", "AMQP_LOGIN=sidecar", "API_LISTEN=127.0.0.1:9470", "TTL_DEFAULT=2m", "DEADLINE_DEFAULT=30s",
	}
	p.run("rm -rf " + installed + "; mkdir -m 700 /setup")
	for setting, text := range files {
		m.write(t, "/setup/"+setting, text)
		settings = append(settings, setting+"_FILE=/setup/"+setting)
	}
	m.write(t, "/setup/fencerider.env", "FENCERIDER_"+strings.Join(settings, "\nFENCERIDER_"))
	m.write(t, "/setup/worker.env", "WORKER_COMMAND=/usr/local/bin/worker", "PORT=8000", "DATABASE="+p.DB, "QUEUE="+p.Queue)

	p.run("chmod 600 /setup/*; fencerider setup /setup --systemd a; rm -r /setup; systemctl enable --now " + sidecar + " " + p.worker)
	p.awaitNewWorker()
	return p
}

// fromInside returns the address of a server for the virtual machine.
func fromInside(server *url.URL) string {
	return strings.NewReplacer("127.0.0.1", host, "localhost", host).Replace(harness.WithoutPassword(server))
}

// remove leaves the machine as it was before the pair.
func (p *pair) remove() {
	if p.t.Failed() {
		p.t.Log(p.run("tail -n 40 /run/*.log"))
	}
	p.run(fmt.Sprintf(`systemctl disable --now --no-block %[1]s
		systemctl kill -s KILL %[1]s || true
		systemctl stop %[1]s
		systemctl reset-failed
		rm -rf /run/*@a.log /var/lib/private/fencerider/a/*`, sidecar+" "+p.worker))
}

func (p *pair) run(commands string) string {
	p.t.Helper()
	return p.machine.run(p.t, commands)
}

// show returns a property of a unit.
func (p *pair) show(unit, property string) string {
	p.t.Helper()
	return p.run("systemctl show -P " + property + " " + unit)
}

// ask lets the worker take a step of testdata/worker.js, and returns the result; empty if no worker runs.
func (p *pair) ask(step ...string) string {
	p.t.Helper()
	return p.run("wget -qO- http://127.0.0.1:8000/" + strings.Join(step, "/") + " 2>/dev/null || true")
}

// await polls once a second, which leaves the machine's processor to the units.
func (p *pair) await(what string, condition func() bool) {
	p.t.Helper()
	leasetest.EventuallyIn(p.t, patience, what, func() bool {
		p.run("sleep 1")
		return condition()
	})
}

func (p *pair) awaitNewWorker() {
	p.t.Helper()
	old := p.pid
	p.await("a new worker runs", func() bool {
		const sigsys, sigsysUnderFollow = "31", "159"
		status := p.show(p.worker, "ExecMainStatus")
		require.NotContains(p.t, []string{sigsys, sigsysUnderFollow}, status, "the filter of system calls has killed Node")
		p.pid = p.ask("pid")
		return p.pid != "" && p.pid != old
	})
}

// awaitRestart waits until systemd has started the next sidecar, or keeps it waiting for the worker.
func (p *pair) awaitRestart() {
	p.t.Helper()
	p.await("the sidecar's unit is restarted", func() bool {
		keepsWaiting := strings.Count(p.run("cat /run/"+sidecar+".log"), "waiting for the previous worker") > 1
		return keepsWaiting || p.show(sidecar, "NRestarts") != "0" && p.show(sidecar, "SubState") == "running"
	})
	require.Equal(p.t, "deactivating", p.show(p.worker, "ActiveState"))
}

func (p *pair) signalSidecar(signal string) {
	p.t.Helper()
	p.run("kill -" + signal + " " + p.show(sidecar, "MainPID"))
}

func (p *pair) signalWorker(signal string) {
	p.t.Helper()
	p.run("kill -" + signal + " " + p.pid)
}

// takeJob queues a job of the key, which the worker begins.
func (p *pair) takeJob() {
	p.t.Helper()
	const job = `{"key":"` + key + `"}`
	require.NoError(p.t, p.Channel.Publish("", p.Queue, false, false, amqp091.Publishing{Body: []byte(job)}))
	require.Equal(p.t, job, p.ask("take"))
}

// requireSuccessorWrites gives the key to a sidecar outside the machine, which stores a value and releases the key.
func (p *pair) requireSuccessorWrites(value string) {
	p.t.Helper()
	p.InvalidateLease(harness.Identity(p.t, key), leaseclient.StateRevoked)
	successor := p.StartWithLease("plain", key, "FENCERIDER_TTL_DEFAULT=1m", "FENCERIDER_ARRIVAL_BOUND=5s")
	successor.MustPut(key, fmt.Sprintf(`{"value":%q}`, value))
	successor.SignalAndWait(syscall.SIGTERM)
}
