package manual

import (
	"crypto/tls"
	"encoding/json"
	"net/http"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// TestPlainWorkerOfProductionRunsAsPrinted follows docs/production.md with the pika worker, from a
// broker without a job queue to a stopped stale attempt.
func TestPlainWorkerOfProductionRunsAsPrinted(t *testing.T) {
	t.Parallel()
	requirePlainWorker(t)
	s, _ := emptySite(t, "secret")
	_, err := s.Channel.QueueDelete(s.Queue, false, false, false)
	require.NoError(t, err)
	declare := s.inlineCommand(productionPage, "Before you begin", "amqp-declare-queue ")
	s.start(strings.Replace(declare, "USER:PASSWORD", s.AMQP.User.String(), 1)).expectExit(0, s.Queue)

	s.startWithPrompts(s.step("For a plain worker")[0], s.adminPrompts()...).expectSlowExit(0, "doctor: 0 failed")

	s.observePlainWorker()
	s.enforcePlainWorker().stop()

	const heading = "Stop a plain worker's stale attempt"
	worker := s.startPlainWorker(s.step(heading)[0])
	s.start(asOperator + s.step(heading)[1]).expectExit(0)
	worker.waitForOutput("has lost order-2, which will run again", "has finished order-2")
	s.start(asOperator+s.inlineCommand(productionPage, heading, "curl ")).expectExit(0, `"count":1`)
	assert.Equal(t, 2, strings.Count(worker.out.String(), "starts order-2"))
	assert.Greater(t, s.DocumentToken("order-2"), s.DocumentToken("order-1"))
}

func requirePlainWorker(t *testing.T) {
	t.Helper()
	leasetest.RequireTool(t, harness.Python, "-c", "import pika")
	leasetest.RequireTool(t, "amqp-publish", "--help")
}

// startPlainWorker runs commands in a shell that has the page's PYTHONPATH for the pika worker, and
// waits until the sidecar is ready.
func (s *site) startPlainWorker(commands string) *script {
	pythonPath, _, _ := strings.Cut(s.step("Observe a plain worker")[0], "\n")
	worker := s.start(pythonPath + "\n" + commands)
	s.start(asOperator + "fencerider wait").expectSlowExit(0)
	return worker
}

// observePlainWorker follows docs/production.md#observe-a-plain-worker, and stops the worker.
func (s *site) observePlainWorker() {
	steps := s.step("Observe a plain worker")
	require.Len(s.T, steps, 3)
	worker := s.startPlainWorker(steps[0])
	s.start(steps[1]).expectExit(0)
	worker.waitForOutput("starts order-0", "has finished order-0")
	s.start(asOperator+steps[2]).expectExit(0, "observe")
	worker.stop()

	assert.NotContains(s.T, worker.out.String(), "would be refused")
	assert.NotContains(s.T, s.Direct(http.MethodGet, "/order-0", "", http.StatusOK).Body, "fencing_token")
}

// enforcePlainWorker follows docs/production.md#enforce-with-a-plain-worker, and returns the running
// worker.
func (s *site) enforcePlainWorker() *script {
	const heading = "Enforce with a plain worker"
	worker := s.startPlainWorker(s.step(heading)[0])
	s.start(asOperator + s.step(heading)[1]).expectExit(0)
	worker.waitForOutput("has finished order-1")
	s.start(asOperator+s.inlineCommand(productionPage, heading, "curl ")).expectExit(0, `"fence"`, "fencing_token", `"count":1`)
	return worker
}

// TestHostedBrokerOfProductionRunsAsPrinted runs the steps for a hosted broker. The subtests share
// one broker, because it takes long to start, and each subtest has its own virtual host.
func TestHostedBrokerOfProductionRunsAsPrinted(t *testing.T) {
	t.Parallel()
	requirePlainWorker(t)
	broker, management := harness.NewBrokerWithManagementAPI(t, "collect_statistics_interval = 500")
	for name, follow := range map[string]func(*hostedSite){
		"with an administrator":    (*hostedSite).runWithAnAdministrator,
		"without an administrator": (*hostedSite).runWithoutAnAdministrator,
		"under systemd":            (*hostedSite).runUnderSystemd,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			follow(newHostedSite(t, broker, management))
		})
	}
}

// hostedSite is a site whose broker has TLS, a virtual host and the management API, but no
// rabbitmqctl. The RabbitMQ user called account replaces both `admin` and `USER` in the manual.
type hostedSite struct {
	*site
	management, vhost, account string
}

const hostedPassword = "of-the-provider"

func newHostedSite(t *testing.T, broker *harness.DedicatedBroker, management string) *hostedSite {
	t.Helper()
	w := worldWithoutDatabase(t)
	h := &hostedSite{
		site:       newSite(newTerminalOf(t, w, harness.Binary(t, "plain"), "."), "."),
		management: management, vhost: w.DB + "-vhost", account: w.DB + "-account",
	}
	h.inConsole(http.MethodPut, "vhosts/"+h.vhost, nil)
	h.inConsole(http.MethodPut, "permissions/"+h.vhost+"/guest", map[string]any{"configure": ".*", "write": ".*", "read": ".*"})
	inVhost, address := *broker, *broker.URL
	address.Path = "/" + h.vhost
	inVhost.URL = &address
	w.UseBroker(&inVhost)

	ca := leasetest.NewAuthority(t)
	secured := &tls.Config{Certificates: []tls.Certificate{ca.Issue("server").Pair}}
	require.NoError(t, os.Symlink(ca.File, h.dir+"/ca.pem"))
	api := h.account + "@" + leasetest.NewTLSLink(t, management, secured).Addr()
	h.useServers(emptyValkey(t, "secret"),
		"admin@rabbit.internal:15671", api, "USER@rabbit.internal:15671", api, "USER@", h.account+"@",
		"rabbit.internal:5671/VHOST", leasetest.NewTLSLink(t, address.Host, secured).Addr()+address.Path)
	h.write("bin/rabbitmqctl", "#!/bin/sh\necho a hosted broker has no rabbitmqctl; exit 1")
	h.start("chmod +x bin/rabbitmqctl").expectExit(0)
	return h
}

// inConsole changes the broker through the management API, as the provider's console would.
func (h *hostedSite) inConsole(method, path string, fields map[string]any) {
	h.T.Helper()
	body := []byte("{}")
	if fields != nil {
		var err error
		body, err = json.Marshal(fields)
		require.NoError(h.T, err)
	}
	address := "http://guest:guest@" + h.management + "/api/" + path
	request, err := http.NewRequestWithContext(h.T.Context(), method, address, strings.NewReader(string(body)))
	require.NoError(h.T, err)
	request.Header.Set("Content-Type", "application/json")
	response, err := http.DefaultClient.Do(request)
	require.NoError(h.T, err)
	require.NoError(h.T, response.Body.Close())
	require.Less(h.T, response.StatusCode, http.StatusMultipleChoices, "%s %s", method, path)
}

// grant creates or updates the account with a tag and with permissions in the virtual host.
func (h *hostedSite) grant(tag, configure, write, read string) {
	h.T.Helper()
	h.inConsole(http.MethodPut, "users/"+h.account, map[string]any{"password": hostedPassword, "tags": tag})
	h.inConsole(http.MethodPut, "permissions/"+h.vhost+"/"+h.account, map[string]any{"configure": configure, "write": write, "read": read})
}

func (h *hostedSite) accountPrompt() passwordPrompt {
	return passwordPrompt{"Password for " + h.account + " at ", hostedPassword}
}

// runAsAccount runs commands that must prompt for the account's password, succeed, and print texts.
func (h *hostedSite) runAsAccount(commands string, texts ...string) string {
	h.T.Helper()
	return h.startWithPrompts(commands, h.accountPrompt()).expectSlowExit(0, texts...)
}

// hostedSetup returns the setup command below a heading, plus the page's flag for a private
// certificate authority.
func (h *hostedSite) hostedSetup(heading string) string {
	return strings.TrimSpace(h.codeBlocks(h.files+"/"+setupPage, heading)[0]) + " " + h.inlineCommand(setupPage, "On a hosted broker", "--set FENCERIDER_AMQP_CA_FILE=")
}

// setUpAsAdministrator follows docs/setup.md#on-a-hosted-broker.
func (h *hostedSite) setUpAsAdministrator() {
	h.grant("administrator", ".*", ".*", ".*")
	setup := h.hostedSetup("On a hosted broker") + h.ownOptions()
	h.startWithPrompts(setup, append(h.adminPrompts(), h.accountPrompt())...).expectSlowExit(0, "doctor: 0 failed")
}

func (h *hostedSite) runWithAnAdministrator() {
	h.setUpAsAdministrator()

	h.observePlainWorker()
	h.cancelAndDrop(h.enforcePlainWorker())
}

// runWithoutAnAdministrator gives the account only the permissions in the table of
// docs/setup.md#on-a-hosted-broker-without-an-administrator, one column after the other.
func (h *hostedSite) runWithoutAnAdministrator() {
	jobs, dead := regexp.QuoteMeta(h.Queue), regexp.QuoteMeta(h.Queue+".dead")
	only := func(names ...string) string { return "^(" + strings.Join(names, "|") + ")$" }
	const internal, topic = `fencerider\..*`, `amq\.topic`
	h.grant("", only(internal), only(topic), only(jobs, internal))
	h.write("amqp-password", hostedPassword+"\n")
	h.start("cp $files/" + examplePolicy + " policy.yaml; chmod 600 amqp-password").expectExit(0)
	setup := h.hostedSetup("On a hosted broker without an administrator") + " --user " + h.user + " --set FENCERIDER_COUCH_LISTEN=" + h.couchListen

	h.startWithPrompts(setup, h.adminPrompts()...).expectSlowExit(0, "doctor: 0 failed")

	worker := h.startPlainWorker(h.step("Enforce with a plain worker")[0])
	h.send(`{"order_id": "order-3"}`)
	worker.waitForOutput("has finished order-3")
	h.checkStamped("order-3", `"count":1`)
	worker.stop()

	h.grant("management", only(internal, jobs, dead, dead+`\.lock`), only(topic, `amq\.default`), only(jobs, internal, dead))
	h.createDeadLetterQueue()
	h.observePlainWorker()
	worker = h.enforcePlainWorker()
	h.resendRejectedJob()
	h.cancelAndDrop(worker)
}

// createDeadLetterQueue follows docs/setup.md#create-a-dead-letter-queue-without-an-administrator.
// It runs the page's checks before and after the job queue gets its dead-letter exchange.
func (h *hostedSite) createDeadLetterQueue() {
	const heading = "Create a dead-letter queue without an administrator"
	exchange, dead := h.Queue+".dead-letters", h.Queue+".dead"
	require.NoError(h.T, h.Channel.ExchangeDeclare(exchange, amqp091.ExchangeFanout, true, false, false, false, nil))
	_, err := h.Channel.QueueDeclare(dead, true, false, false, false, nil)
	require.NoError(h.T, err)
	require.NoError(h.T, h.Channel.QueueBind(dead, "", exchange, false, nil))
	address := h.names.Replace(strings.Replace(h.inlineCommand(setupPage, heading, "https://USER:"), ":PASSWORD", "", 1))
	h.write("management-url", strings.Replace(address, "@", ":"+hostedPassword+"@", 1)+"\n")
	checks := h.commandsUnder(setupPage, heading)
	warning := h.names.Replace(fencedBlock(h.T, h.files+"/"+setupPage, heading, "text"))

	// The count succeeds without a dead-letter exchange, so only doctor reveals the mistake.
	h.runAsAccount(checks, "dead letters: 0", warning)

	h.inConsole(http.MethodPut, "policies/"+h.vhost+"/dead-letters",
		map[string]any{"pattern": "^" + h.Queue + "$", "definition": map[string]any{"dead-letter-exchange": exchange}})

	// The management API reports a new policy only after it has refreshed the queue's statistics.
	leasetest.EventuallyIn(h.T, time.Minute, "doctor finds the dead-letter exchange", func() bool {
		output := h.runAsAccount(checks, "dead letters: 0", "no job queue is a quorum queue")
		return !strings.Contains(output, "rabbitmq: dead letters: "+h.Queue)
	})
	h.start(fencedBlock(h.T, h.files+"/"+setupPage, heading, "sh")).expectSlowExit(0, "dead letters: 0")
}

// resendRejectedJob makes the worker reject a job because of a mistake in the policy. It then
// corrects the policy, and lists and resends the job.
func (h *hostedSite) resendRejectedJob() {
	h.start(asOperator + "sed -i '/database:/s/order_id/order_di/' fencerider/policy.yaml; fencerider reload").expectExit(0)
	h.send(`{"order_id": "order-4"}`)
	deadLetterShop{h.terminal, h.Queue + ".dead"}.awaitDeadLetters(1)
	h.Direct(http.MethodGet, "/order-4", "", http.StatusNotFound)
	h.start(asOperator + "sed -i s/order_di/order_id/ fencerider/policy.yaml; fencerider reload").expectExit(0)

	// list takes the job's key from the failure journal, which the sidecar writes in batches.
	leasetest.Eventually(h.T, "the failure journal has the job", func() bool {
		return strings.Contains(h.start(asOperator+"fencerider failures").expectSlowExit(0), "order-4")
	})
	h.runAsAccount(asOperator+"fencerider dead-letters list jobs", "order-4")
	h.runAsAccount(asOperator+"fencerider dead-letters resend jobs", "resent")

	h.checkStamped("order-4", `"count":1`)
}

// cancelAndDrop cancels a job that hangs, and deletes the job from the dead-letter queue. It uses
// the commands that `fencerider why` and `fencerider cancel` print.
func (h *hostedSite) cancelAndDrop(worker *script) {
	printed := func(command, output string) string {
		line := regexp.MustCompile(`fencerider ` + command + ` .*`).FindString(output)
		require.NotEmpty(h.T, line, output)
		return asOperator + line
	}
	messages := deadLetterShop{h.terminal, h.Queue + ".dead"}
	h.send(`{"order_id": "order-7", "seconds": 3600}`)
	worker.waitForOutput("starts order-7")
	why := h.start(asOperator + "until fencerider why order-7 | grep 'fencerider cancel'; do sleep 0.5; done").expectSlowExit(0)

	advice := h.runAsAccount(printed("cancel", why), "cancelled: ")

	messages.awaitDeadLetters(1)
	h.runAsAccount(printed("dead-letters drop", advice))
	messages.awaitDeadLetters(0)
	h.Direct(http.MethodGet, "/order-7", "", http.StatusNotFound)
}

// runUnderSystemd follows docs/systemd.md with the pika worker and two pairs of units.
func (h *hostedSite) runUnderSystemd() {
	h.setUpAsAdministrator()
	h.prepareForUnits()
	h.installAsRoot(strings.ReplaceAll(h.commandsUnder(pageOfUnits, "Start a plain worker", "A second pair of units"), "$files", h.dir))
	api := h.names.Replace(h.inlineCommand(pageOfUnits, "Check that it runs", "DEAD_LETTERS_API="))
	h.names = strings.NewReplacer(h.dir+"/etc/", h.dir+"/etc/", "/etc/", h.dir+"/etc/")

	// The first sidecar keeps running, so the second sidecar can only start if it has its own ports.
	for _, pair := range []struct{ instance, status string }{
		{"a", h.commandsUnder(pageOfUnits, "Check that it runs")},
		{"b", h.inlineCommand(pageOfUnits, "A second pair of units", "sudo fencerider status ")},
	} {
		h.startUnit(pair.instance).waitForOutput("the unit is active")
		worker, order := h.startWorkerUnit(pair.instance), "order-"+pair.instance
		h.send(`{"order_id": "` + order + `"}`)
		worker.waitForOutput("has finished " + order)
		h.checkStamped(order, `"count":1`)
		assert.Regexp(h.T, `^.*, ready`, h.start(pair.status).expectSlowExit(0))
		worker.stop()
	}

	h.start("echo " + api + " >>/etc/fencerider/a.env").expectExit(0)
	h.runAsAccount(asOperator+"fencerider dead-letters count "+h.Queue, "dead letters: 0")
}
