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

	"github.com/creack/pty"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

const productionPage, setupPage, runbookPage = "docs/production.md", "docs/setup.md", "docs/runbook.md"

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

// TestPageOfProductionRunsAsPrinted runs each block in a new shell. `make release-check` names an installed binary and its files.
func TestPageOfProductionRunsAsPrinted(t *testing.T) {
	t.Parallel()
	leasetest.RequireTool(t, harness.Python, "-c", "import kombu, celery")
	binary := os.Getenv("FENCERIDER_TEST_BINARY")
	if binary == "" {
		binary = harness.Binary(t, "plain")
	}
	files := cmp.Or(os.Getenv("FENCERIDER_TEST_FILES"), ".")
	x, valkey := newSite(newTerminalOf(t, worldWithoutDatabase(t), binary, files), files), emptyValkey(t, "secret")
	x.useServers(valkey)

	x.setUpAtATerminal()

	observe := x.step("Observe before you enforce")
	worker := x.startWorker(observe[0])
	x.start(observe[1]).expectExit(0)
	worker.waitForOutput("ships order-0")
	x.start(asOperator+observe[2]).expectExit(0, "observe")
	worker.stop()
	assert.NotContains(t, worker.out.String(), "would be refused with fencing enabled")
	assert.NotContains(t, x.Direct(http.MethodGet, "/order-0", "", http.StatusOK).Body, "fencing_token", "the first job is only observed")

	worker = x.enforce()
	x.ship("order-1")
	x.checkStamped("order-1", `"count":1`)
	x.start(asOperator+x.inlineCommand(productionPage, "Enforce", "curl ")).expectExit(0, `"fence"`, "fencing_token")
	assert.Positive(t, x.DocumentToken("order-1")>>40, "the epoch is above that of dev")
	worker.stop()

	worker = x.startWorker(x.step("Stop a stale attempt")[0])
	x.start(asOperator + x.step("Stop a stale attempt")[1]).expectExit(0)
	worker.waitForOutput("exitcode 75")
	x.checkStamped("order-2", `"count":1`)
	x.start(asOperator+x.inlineCommand(productionPage, "Stop a stale attempt", "curl ")).expectExit(0, `"count":1`)
	assert.Greater(t, x.DocumentToken("order-2"), x.DocumentToken("order-1"), "the first run of order-2 has written")
	worker.stop()

	x.env = append(x.env, "FENCERIDER_LEND_PAUSE=1s")
	worker = x.startWorker(strings.TrimSpace(x.step("Enforce")[0]) + " --loglevel info")
	x.cancelHungJob(worker)
	x.revokeTask(worker)
	x.fixWrongPolicy()
	x.fixEmptiedValkey(valkey)
	t.Cleanup(func() { x.deleteRabbitMQUser(x.sidecarUser()) })
	for round := range 2 {
		worker = x.changePasswords(worker, round)
	}
	x.runSecondSidecar()
}

// TestRehearsalOfProductionRunsAsPrinted gives the test's servers the place of the demo's.
func TestRehearsalOfProductionRunsAsPrinted(t *testing.T) {
	t.Parallel()
	s, valkey := emptySite(t, "secret")
	s.env = append(s.env, "FENCERIDER_NAMESPACE=")
	s.start("mkdir -p deploy/demo .cache/demo/services").expectExit(0)
	s.write("deploy/demo/servers.sh", s.read("deploy/demo/servers.sh"))
	s.write("deploy/services.sh", "#!/bin/sh\nshift 2; exec "+s.rabbitmqctl+` "$@"`)
	rehearsal := strings.Replace(s.step("Rehearse on the demo's servers")[0], " --user trial", s.ownOptions(), 1)

	s.start(rehearsal).expectExit(1, "run 'make demo' first")

	s.write(".cache/demo/services/env", "export FENCERIDER_TEST_VALKEY_ADMIN_URL=valkey://default:secret@"+valkey.address+
		" FENCERIDER_TEST_COUCHDB_URL="+s.Couch.String()+" FENCERIDER_TEST_AMQP_URL="+s.AMQP.String())
	s.start("chmod +x deploy/services.sh\n"+rehearsal).expectSlowExit(0, "namespace fencerider-trial", "user "+s.user+": may read", " 0 failed")
}

// asOperator begins the shell of an operator.
const asOperator = ". ~/fencerider/operator.sh\n"

// step returns the blocks below a heading of docs/production.md.
func (s *site) step(heading string) []string {
	return s.codeBlocks(s.files+"/"+productionPage, heading)
}

// inlineCommand returns the first code span that starts with prefix below a heading of a page. It
// fails the test if the heading or the code span is missing.
func (s *site) inlineCommand(page, heading, prefix string) string {
	s.T.Helper()
	_, section, _ := strings.Cut(s.read(s.files+"/"+page), "## "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n##")
	span := regexp.MustCompile("`(" + regexp.QuoteMeta(prefix) + "[^`]*)`").FindStringSubmatch(section)
	require.NotNil(s.T, span, "%s shows no %q below %q", page, prefix, heading)
	return span[1]
}

// passwordPrompt is a part of a password prompt, and the password to type at that prompt.
type passwordPrompt struct{ text, password string }

// startWithPrompts runs commands on a pseudo-terminal, and answers the prompts in the given order.
func (s *site) startWithPrompts(commands string, prompts ...passwordPrompt) *script {
	s.T.Helper()
	keyboard, tty, err := pty.Open()
	require.NoError(s.T, err)
	s.T.Cleanup(func() { _, _ = keyboard.Close(), tty.Close() })
	run := s.start("exec <" + tty.Name() + "\n" + commands)
	for _, prompt := range prompts {
		run.waitForOutput(prompt.text)
		_, err := keyboard.WriteString(prompt.password + "\n")
		require.NoError(s.T, err)
	}
	return run
}

// adminPrompts returns the prompts of `fencerider setup` for Valkey and CouchDB.
func (s *site) adminPrompts() []passwordPrompt {
	return []passwordPrompt{{"at Valkey: ", "secret"}, {"at CouchDB: ", s.couchPassword()}}
}

func (s *site) setUpAtATerminal() {
	setup := s.startWithPrompts(s.setupCommand(), s.adminPrompts()...)

	setup.expectSlowExit(0, "database "+s.DB+": created", "user "+s.user+": may read", " 0 failed")
}

// examplesPath returns the line with which the worker's shell finds the example.
func (s *site) examplesPath() string {
	return strings.SplitAfter(s.step("Observe before you enforce")[0], "\n")[0]
}

func (s *site) startWorker(commands string) *script {
	worker := s.start(s.examplesPath() + commands)
	s.start(asOperator + "fencerider wait").expectSlowExit(0)
	return worker
}

func (s *site) enforce() *script { return s.startWorker(s.step("Enforce")[0]) }

func (s *site) ship(order string) {
	s.start(asOperator + strings.ReplaceAll(s.step("Enforce")[1], "order-1", order)).expectExit(0)
}

// followWhy waits until `why` names a holder, and runs the command that it prints.
func (x *terminal) followWhy(shell, why string) {
	output := x.start(shell + "until " + why + " | grep 'lease force-release'; do sleep 0.5; done").expectSlowExit(0)

	x.start(shell+regexp.MustCompile(`fencerider lease force-release .*`).FindString(output)).expectSlowExit(0, "released")
}

// cancelHungJob follows docs/runbook.md#a-job-has-failed. The task hangs in every attempt, so the
// resent job is cancelled again and then deleted.
func (s *site) cancelHungJob(worker *script) {
	lines := func(heading string) []string {
		return strings.Split(s.commandsUnder(s.files+"/"+runbookPage, heading), "\n")
	}
	see, send := lines("Find out what happened"), lines("Resend the job")
	shell, failures, why := see[0], see[1], see[2]
	run := func(command string, says ...string) string {
		return s.start(shell+"\n"+command).expectSlowExit(0, says...)
	}
	printed := func(command, output string) string {
		return regexp.MustCompile(`fencerider ` + command + ` .*`).FindString(output)
	}
	await := func(command, text string) string {
		return run("until " + command + " | grep -F -e '" + text + "'; do sleep 0.5; done")
	}
	runs := func(n int) {
		leasetest.Eventually(s.T, "the runs of order-7", func() bool { return strings.Count(worker.out.String(), "ships order-7") == n })
	}
	s.start(asOperator + strings.NewReplacer("order-2", "order-7", ": 8", ": 3600").Replace(s.step("Stop a stale attempt")[1])).expectExit(0)
	runs(1)
	s.ship("order-7")

	advice := run(printed("cancel", await(why, "fencerider cancel")), "cancelled: ")

	s.checkStamped("order-7", `"count":1`)
	await(why, "rejected (cancelled)")
	resend := printed("dead-letters resend", advice)
	id := resend[strings.LastIndex(resend, " ")+1:]
	run(failures, "rejected (cancelled)", "order-7")
	run(send[0], id, "order-7")
	assert.Equal(s.T, strings.NewReplacer("jobs", s.Queue, "ID", id).Replace(send[1]), resend)

	run(resend)
	runs(3)

	advice = run(printed("cancel", await("{ fencerider cancel order-7 || true; }", "--token")), "cancelled: ")
	run(printed("dead-letters drop", advice))
	assert.Zero(s.T, s.QueueDepth(s.Queue+".dead"))
}

// revokeTask revokes a task that hangs, and takes its lease away. The key's next job can run only if the hung one is gone.
func (s *site) revokeTask(worker *script) {
	page := s.files + "/" + runbookPage
	shell, why, _ := strings.Cut(strings.TrimSpace(s.commandsUnder(page, "Force-release a lease")), "\n")
	hang := strings.NewReplacer("order-2", "order-3", ": 8", ": 3600").Replace(s.step("Stop a stale attempt")[1])
	s.start(asOperator + hang).expectExit(0)
	worker.waitForOutput("ships order-3")
	holder := s.start(shell + "\nuntil " + why + " | grep ', id '; do sleep 0.5; done").expectSlowExit(0)
	id := regexp.MustCompile(`, id ([\w-]+)`).FindStringSubmatch(holder)[1]

	revoke := strings.Replace(s.commandsUnder(s.files+"/docs/celery.md", "Revoke a task that retries forever"), "ID", id, 1)
	s.start("unset COUCHDB_URL AMQP_URL\n" + revoke).expectSlowExit(0)
	s.followWhy(shell+"\n", why)

	s.Direct(http.MethodGet, "/order-3", "", http.StatusNotFound)
	s.start(asOperator+"fencerider lease history --target order-3").expectSlowExit(0, "stuck")
	worker.waitForOutput("Discarding revoked task")
	s.ship("order-3")
	s.checkStamped("order-3", `"count":1`)
}

func (s *site) fixWrongPolicy() {
	s.start(asOperator + "sed -i '/database:/s/order_id/order_di/' fencerider/policy.yaml; fencerider reload").expectExit(0)
	s.ship("order-4")
	leasetest.Eventually(s.T, "the job is a dead letter", func() bool {
		dead, err := s.Channel.QueueDeclarePassive(s.Queue+".dead", true, false, false, false, nil)
		return err == nil && dead.Messages == 1
	})
	s.start(asOperator+"fencerider status").expectSlowExit(0, "order-4")

	s.start(asOperator + "sed -i s/order_di/order_id/ fencerider/policy.yaml; fencerider reload").expectExit(0)
	resend := s.inlineCommand(runbookPage, "Fix the cause", "fencerider dead-letters resend ")
	s.start(asOperator + resend).expectSlowExit(0)

	s.checkStamped("order-4", `"count":1`)
}

func (s *site) fixEmptiedValkey(valkey *valkeyServer) {
	before := s.DocumentToken("order-1")
	s.runValkeyCommand(valkey, "flushall")
	s.start(asOperator+"fencerider doctor").expectSlowExit(1, "fencerider recover")
	s.start(asOperator+"fencerider why order-1").expectSlowExit(3, "fencerider recover --reason")

	// The registry alone keeps the setup from creating the namespace again.
	s.start("rm fencerider/namespaces").expectExit(0)
	s.setUp("").expectSlowExit(1, "is recorded in the registry but is missing")

	remedy := s.inlineCommand(runbookPage, "Valkey has lost its data", "fencerider recover ")
	s.start(asOperator + remedy + "\nfencerider wait").expectSlowExit(0)
	s.ship("order-1")

	s.checkStamped("order-1", `"count":2`)
	assert.Greater(s.T, s.DocumentToken("order-1"), before)
}

// sidecarUser returns the RabbitMQ user in the page's env file.
func (x *terminal) sidecarUser() string {
	return regexp.MustCompile(`amqp://(.*)@`).FindStringSubmatch(x.read(x.dir + "/fencerider/fencerider.env"))[1]
}

// changePasswords follows docs/maintenance.md#change-the-passwords. One job runs before the
// sidecar restarts, and another after the old users have been deleted.
func (s *site) changePasswords(worker *script, round int) (restarted *script) {
	steps := s.codeBlocks(s.files+"/docs/maintenance.md", "Change the passwords")
	require.Len(s.T, steps, 5)
	oldUser, before, after := s.sidecarUser(), fmt.Sprint("before-", round), fmt.Sprint("after-", round)

	run := s.start(strings.Join(steps[:4], "") + "until rm ~/restarted 2>/dev/null; do sleep 0.5; done\n" + steps[4])
	run.waitForOutput("created with the role", ": may read", " 0 failed")
	s.ship(before)
	s.checkStamped(before, before)

	worker.stop()
	restarted = s.enforce()
	s.write("restarted", "")
	run.expectSlowExit(0)
	s.ship(after)

	s.checkStamped(after, after)
	assert.NotEqual(s.T, oldUser, s.sidecarUser())
	accounts := harness.World{T: s.T, Couch: s.Couch, DB: "_users"}
	accounts.Direct(http.MethodGet, "/org.couchdb.user:"+oldUser, "", http.StatusNotFound)
	assert.NoFileExists(s.T, s.dir+"/fencerider/admin.netrc")
	return restarted
}

// runSecondSidecar runs the worker of a fixed key beside the page's worker.
func (s *site) runSecondSidecar() {
	const fixedWorker = `cd fencerider; sed -i /FENCERIDER_POLICY_FILE/d fencerider.env
printf '#!/bin/sh\ncurl -sf -X PUT ${COUCHDB_URL%%/}/results/fixed -d {}' >worker; chmod +x worker
`
	ports := s.codeBlocks(s.files+"/"+pageOfUnits, "Several sidecars on one machine")[0]
	s.start(ports + fixedWorker + s.firstExample(s.files+"/docs/leader-election.md")).expectExit(0)

	s.checkStamped("fixed", "fixed")
}
