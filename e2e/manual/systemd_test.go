package manual

import (
	"crypto/tls"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

const pageOfUnits = "docs/systemd.md"

// unitValues returns the values of a setting in a unit file.
func unitValues(unit, setting string) (values []string) {
	for _, m := range regexp.MustCompile(`(?m)^`+setting+`=(.*)$`).FindAllStringSubmatch(unit, -1) {
		values = append(values, m[1])
	}
	return values
}

// startUnit does what systemd does for fencerider@INSTANCE.service, below the terminal's directory.
// The unit's user can't read root's secrets, so they are hidden until the sidecar has started.
func (x *terminal) startUnit(instance string) *script {
	credentials, secrets := x.dir+"/credentials-"+instance, x.dir+"/etc/fencerider/"+instance
	unit := strings.NewReplacer("%i", instance, "%t", x.dir+"/run", "%S", x.dir+"/state", "%d", credentials, "/usr/local/bin/", x.dir+"/bin/").
		Replace(x.read("deploy/systemd/fencerider@.service"))
	dropIns, _ := filepath.Glob(x.dir + "/etc/systemd/system/fencerider@" + instance + ".service.d/*.conf")
	for _, dropIn := range dropIns {
		unit += x.read(dropIn)
	}
	commands := "rm -rf " + credentials + "; mkdir " + credentials + "\n"
	for _, credential := range unitValues(unit, "LoadCredential") {
		name, file, _ := strings.Cut(credential, ":")
		commands += "install -m 440 " + file + " " + filepath.Join(credentials, name)
		if slices.Contains(unitValues(unit, "SetCredential"), name+`:\n`) {
			commands += " || (umask 337; echo >" + filepath.Join(credentials, name) + ")"
		}
		commands += "\n"
	}
	// systemd sets the mode of this directory before each command of the unit.
	prepare := "install -d -m " + unitValues(unit, "RuntimeDirectoryMode")[0] + " " + x.dir + "/run/" + unitValues(unit, "RuntimeDirectory")[0] + "\n"
	commands += prepare + "umask " + unitValues(unit, "UMask")[0] + "\n"
	// Variables of EnvironmentFile= override those of Environment=.
	commands += "set -a; CREDENTIALS_DIRECTORY=" + credentials + "\n" + strings.Join(unitValues(unit, "Environment"), "\n") +
		"\n. " + unitValues(unit, "EnvironmentFile")[0] + "\nmkdir -p hidden; find " + secrets + " -type f ! -perm -004 -exec mv -t hidden {} +\n" +
		unitValues(unit, "ExecStart")[0] + " &\n" + "env -u CREDENTIALS_DIRECTORY " + unitValues(unit, "ExecStartPost")[0] +
		"\n" + prepare + "mv hidden/* " + secrets + "; echo the unit is active; wait $!"
	return x.start(commands)
}

// terminalForUnits returns a terminal that has the secrets and the files that
// docs/systemd.md#a-worker-with-a-fixed-key needs.
func terminalForUnits(t *testing.T) *terminal {
	t.Helper()
	x := newTerminal(t)
	for file, password := range harness.Passwords(x.World) {
		require.NoError(t, os.WriteFile(filepath.Join(x.dir, file), []byte(password), 0o600))
	}
	// The replacer must not see its own results, since scripts and files pass through it.
	x.names = strings.NewReplacer(
		x.dir+"/etc/", x.dir+"/etc/", x.dir+"/run/", x.dir+"/run/", "/etc/", x.dir+"/etc/", "/run/", x.dir+"/run/", "/usr/share/fencerider", x.dir,
		"valkey://fencerider@valkey.internal:6379", harness.WithoutPassword(x.Valkey),
		"http://fencerider@couchdb.internal:5984", harness.WithoutPassword(x.Couch),
		"amqp://fencerider@rabbit.internal:5672", harness.WithoutPassword(x.AMQP),
		"127.0.0.1:5984", harness.FreeAddr(t), "127.0.0.1:5672", harness.FreeAddr(t), "127.0.0.1:9464", harness.FreeAddr(t),
		"127.0.0.1:5985", harness.FreeAddr(t), "127.0.0.1:5673", harness.FreeAddr(t), "sudo ", "",
		"systemctl enable", "true",
	)
	require.NoError(t, os.MkdirAll(x.dir+"/deploy/systemd", 0o700))
	require.NoError(t, os.MkdirAll(x.dir+"/etc/systemd/system", 0o700))
	for _, file := range []string{"a.env.example", "worker@.service"} {
		x.write("deploy/systemd/"+file, x.read("deploy/systemd/"+file))
	}
	harness.CreateOperatorKey(t, x.dir)
	return x
}

func (x *terminal) installUnits() {
	x.T.Helper()
	x.start("install -D -m 600 -t /etc/fencerider/a pepper keys.json").expectExit(0)
	x.start(strings.Join(x.codeBlocks(pageOfUnits, "A worker with a fixed key"), "")).expectExit(0, "was created")
}

// TestTroubleshootingWorksUnderTheUnits installs the units as the manual says, and takes their lease away.
func TestTroubleshootingWorksUnderTheUnits(t *testing.T) {
	t.Parallel()
	x := terminalForUnits(t)
	x.installUnits()
	unit := x.startUnit("a")
	unit.waitForOutput("the unit is active")

	command, withKey := harness.TroubleshootingCommands(t, "systemd")
	x.start(command("status")).expectExit(0, "target-1")
	x.start(command("doctor")).expectExit(0, "couchdb: login: logged in as", " 0 failed")
	why := x.start(command("why target-1"))
	why.expectExit(0, "is held by")
	release := regexp.MustCompile(`lease force-release .*`).FindString(why.out.String())
	x.start(command(release)).expectExit(7)
	x.start(withKey(release)).expectExit(0)
	unit.waitForOutput("lease was lost")
}

func TestUnitsAdmitAWorkerToTheSockets(t *testing.T) {
	t.Parallel()
	const worker, stranger = "4002", "4003"
	x := terminalForUnits(t)
	x.installUnits()
	x.start("chmod 711 .; install -m 755 bin/fencerider shared").expectExit(0)
	as := func(user, command string) *script {
		return x.start("set -a; . /etc/fencerider/a.worker.env; setpriv --clear-groups --reuid " + user + " --regid " + user + " ./shared " + command)
	}

	// The test creates no user on this machine.
	users := strings.NewReplacer("useradd --system worker-a", "", "$(id -u worker-a)", worker)
	x.start(users.Replace(x.commandsUnder(pageOfUnits, "Give the worker access to the sidecar's sockets"))).expectExit(0)
	x.startUnit("a").waitForOutput("the unit is active")

	as(worker, "status").expectExit(0, "target-1")
	as(worker, "follow -- echo it has the lease").expectExit(0, "it has the lease")
	as(stranger, "status").expectExit(3, "this user is not allowed to use the socket", "FENCERIDER_WORKER_UID")

	x.start("chmod 700 /run/fencerider/a").expectExit(0)
	as(worker, "status").expectExit(3, "This user is not allowed to use the socket")
	as(worker, "lease list").expectExit(3, "This user is not allowed to use the socket")
}

// startWorkerUnit does what systemd does for queue-worker@INSTANCE.service. It runs the worker as
// the user that installAsRoot has created.
func (x *terminal) startWorkerUnit(instance string) *script {
	user := regexp.MustCompile(`(?m)^worker-` + instance + `:x:(\d+)`).FindStringSubmatch(x.read(x.dir + "/etc/passwd"))[1]
	unit := strings.NewReplacer("%i", instance, "%t", x.dir+"/run", "/usr/local/bin/fencerider", "./shared").
		Replace(x.read("deploy/systemd/queue-worker@.service"))
	return x.start("set -a\n" + strings.Join(unitValues(unit, "Environment"), "\n") +
		"\n. " + unitValues(unit, "EnvironmentFile")[0] +
		"\nexec setpriv --clear-groups --reuid " + user + " --regid " + user + " " + unitValues(unit, "ExecStart")[0])
}

// sudoStandIn runs every command except systemctl. Like sudo, it removes DEAD_LETTERS_API from the
// environment unless --preserve-env lists that variable.
const sudoStandIn = `#!/bin/sh
case $1 in --preserve-env=*DEAD_LETTERS_API*) ;; *) unset DEAD_LETTERS_API ;; esac
case $1 in systemctl) exit ;; --preserve-env=*) shift ;; esac
exec "$@"`

// prepareForUnits installs sudoStandIn. It also copies the binary and the client library into the
// terminal's directory, because a worker's user may be unable to read the checkout.
func (s *site) prepareForUnits() {
	s.write("bin/sudo", sudoStandIn)
	s.start(`chmod +x bin/sudo; chmod 755 .; install -m 755 bin/fencerider shared
		mv leaseclient linked; mkdir leaseclient; cp -r linked/python leaseclient; chmod -R a+rX leaseclient deploy`).expectExit(0)
}

// installAsRoot runs commands with a private /etc, whose changes are kept below the terminal's directory.
func (s *site) installAsRoot(commands string) {
	s.T.Helper()
	s.write("install.sh", "mount -t overlay overlay -o lowerdir=/etc,upperdir=$HOME/etc,workdir=$HOME/work /etc\n"+commands)
	s.start("mkdir -p etc work; umask 077; unshare -m bash -e install.sh").expectSlowExit(0, "next: sudo systemctl enable")
	s.start(`chmod 755 etc; sed -i -E "s#([=: ])/(etc|run)/#\1$HOME/\2/#g; s#=/var/lib/fencerider/a#=$HOME#" \
		etc/fencerider/*.env etc/systemd/system/*.d/* fencerider/operator.sh`).expectExit(0)
}

// Valkey demands a client certificate, and the sidecar a worker's password.
func TestQueueWorkerUnitsStopAStaleAttempt(t *testing.T) {
	t.Parallel()
	leasetest.RequireTool(t, harness.Python, "-c", "import kombu, celery")
	s, valkey := emptySite(t, "secret")
	ca := leasetest.NewAuthority(t)
	server, sidecar := ca.Issue("server"), ca.Issue("sidecar")
	secured := leasetest.NewTLSLink(t, valkey.address,
		&tls.Config{Certificates: []tls.Certificate{server.Pair}, ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: ca.Pool})
	s.start("umask 077; printf guarded >worker-password; mkdir tls; cp " + ca.File + " tls/ca; cp " + sidecar.CertFile + " tls/cert; cp " + sidecar.KeyFile + " tls/key").expectExit(0)
	options := "--audit --valkey valkeys://" + secured.Addr() + " --set FENCERIDER_JOB_TIMEOUT=2s --set FENCERIDER_WORKER_PASSWORD_FILE=$HOME/worker-password"
	for setting, file := range map[string]string{"CA": "ca", "CERT": "cert", "KEY": "key"} {
		options += " --set FENCERIDER_VALKEY_" + setting + "_FILE=$HOME/tls/" + file
	}
	s.setUp(options).expectSlowExit(0)
	s.prepareForUnits()

	s.installAsRoot(strings.ReplaceAll(s.commandsUnder(pageOfUnits, "Start a Celery worker"), "$files", s.dir))

	s.start("rm -r tls worker-password fencerider/*-password fencerider/{pepper,keys.json,policy.yaml,fencerider.env}").expectExit(0)
	ship := asOperator + s.names.Replace(s.step("Stop a stale attempt")[1])
	s.names = strings.NewReplacer(s.dir+"/etc/", s.dir+"/etc/", "/etc/", s.dir+"/etc/")
	s.startUnit("a").waitForOutput("the unit is active")
	worker := s.startWorkerUnit("a")
	s.start(strings.Replace(ship, ": 8", ": 3", 1)).expectExit(0)

	worker.waitForOutput("exitcode 75")
	s.checkStamped("order-2", `"count":1`)
	command, _ := harness.TroubleshootingCommands(t, "systemd")
	s.start(command("doctor")).expectExit(0, " 0 failed")
	s.start(asOperator+"fencerider dead-letters count "+s.Queue).expectSlowExit(0, "dead letters: 0")

	// The lease has ended. Only a caller whose API key is accepted learns that.
	lease := regexp.MustCompile(`lease_\w{20,}`).FindString(worker.out.String())
	release := "lease force-release " + lease + " --token 1 --reason stuck"
	s.start(command(release)).expectExit(7)
	s.start(asOperator + "fencerider " + release).expectExit(5)
}

// startQueueWorker does what systemd does before it starts worker@a.service, and consumes in the worker's place.
func (x *terminal) startQueueWorker() (consume func() (*amqp091.Connection, <-chan amqp091.Delivery)) {
	unit := strings.NewReplacer("%i", "a", "%t", x.dir+"/run", "/usr/local/bin/", "").Replace(x.read("deploy/systemd/worker@.service"))
	x.start(strings.TrimLeft(unitValues(unit, "ExecStartPre")[0], "-+")).expectExit(0)
	return func() (*amqp091.Connection, <-chan amqp091.Delivery) {
		conn, err := amqp091.Dial(x.names.Replace(unitValues(unit, "Environment=AMQP_URL")[0]))
		require.NoError(x.T, err)
		x.T.Cleanup(func() { _ = conn.Close() })
		jobs, err := x.WorkerOn(conn).Channel.Consume(x.Queue, "", false, false, false, false, nil)
		require.NoError(x.T, err)
		return conn, jobs
	}
}

func TestUnitsWithoutCouchDBRestartAWorkerWhoseStaleAttemptBlocksJobs(t *testing.T) {
	t.Parallel()
	x := terminalForUnits(t)
	x.start(`rm couchdb-password; sed -i -E '/COUCH/d; /LEASE_(TENANT|PROGRAM|TARGET|ACTOR|MAX)/d; s/^#FENCE/FENCE/' deploy/systemd/a.env.example`).expectExit(0)
	require.NoError(t, os.MkdirAll(x.dir+"/etc/fencerider", 0o700))
	x.write("etc/fencerider/policy.yaml", "version: 2\nrabbit: {acks: [{queue: "+x.Queue+`, identity: {target_id: "{body.id}"}, acquire: on_delivery}]}`)
	x.installUnits()
	unit := x.startUnit("a")
	unit.waitForOutput("the unit is active")

	// The worker connects again by itself, so its first run may go on.
	consume := x.startQueueWorker()
	conn, jobs := consume()
	x.send(`{"id": "x", "n": 1}`)
	harness.Receive(t, "the first job", jobs)
	require.NoError(t, conn.Close())
	_, jobs = consume()
	require.NoError(t, harness.Receive(t, "the first job again", jobs).Ack(false))
	x.send(`{"id": "x", "n": 2}`)
	unit.expectExit(5, "a job that lost its lease may still be running")

	x.startUnit("a").waitForOutput("the unit is active")
	_, jobs = x.startQueueWorker()()
	require.Contains(t, string(harness.Receive(t, "the job that was blocked", jobs).Body), `"n": 2`)
}
