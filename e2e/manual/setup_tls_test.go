package manual

import (
	"crypto/tls"
	"fmt"
	"net/http"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// The commands have no PATH, as in the image. Valkey and AMQP demand client certificates.
func TestWayWithOnlyTheBinaryOverTLSRunsAsPrinted(t *testing.T) {
	t.Parallel()
	leasetest.RequireTool(t, harness.Python, "-c", "import pika")
	broker, management := harness.NewBrokerWithManagementAPI(t, "")
	w := worldWithoutDatabase(t)
	w.UseBroker(broker)
	s, valkey := newSite(newTerminalOf(t, w, harness.Binary(t, "static"), "."), "."), emptyValkey(t, "secret")
	ca := leasetest.NewAuthority(t)
	server, sidecar := ca.Issue("server"), ca.Issue("sidecar")
	secured := func(address string, clients tls.ClientAuthType) string {
		return leasetest.NewTLSLink(t, address, &tls.Config{Certificates: []tls.Certificate{server.Pair}, ClientAuth: clients, ClientCAs: ca.Pool}).Addr()
	}
	api := secured(management, tls.NoClientCert)
	s.useServers(valkey, "valkey.internal:6379", secured(valkey.address, tls.RequireAndVerifyClientCert),
		"rabbit.internal:5671", secured(s.AMQP.Host, tls.RequireAndVerifyClientCert),
		"admin@couchdb.internal:6984", s.Couch.User.Username()+"@"+secured(s.Couch.Host, tls.NoClientCert),
		"admin@rabbit.internal:15671", "guest@"+api,
		"operator:PASSWORD@rabbit.internal:15671", "guest:guest@"+api,
		"operator@rabbit.internal:15671", "guest@"+api+" --rabbitmq-password-file guest")
	s.write("guest", "guest\n")
	s.write("policy.yaml", s.read(s.dir+"/"+examplePolicy))
	require.NoError(t, os.Symlink(ca.File, s.dir+"/ca.pem"))
	const onlyBinary = "PATH=$HOME/bin; "
	setup := onlyBinary + strings.TrimSpace(s.commandsUnder("docs/setup.md", "TLS and hosted brokers")) + s.ownOptions() + passwordFiles + " --rabbitmq-password-file guest"
	s.start(setup).expectSlowExit(2, "cannot reach Valkey", "nothing was changed")
	for _, name := range []string{"VALKEY", "AMQP"} {
		setup += " --set FENCERIDER_" + name + "_CERT_FILE=" + sidecar.CertFile + " --set FENCERIDER_" + name + "_KEY_FILE=" + sidecar.KeyFile
	}
	s.start(setup+" --rabbitmq-password-file valkey-admin").expectSlowExit(2, "the management API refused the user guest")

	s.start(setup).expectSlowExit(0, " 0 failed")

	s.start("fencerider exec --env-file fencerider/fencerider.env -- " + harness.Python + " deploy/examples/orders/worker.py")
	s.start(asOperator + "fencerider wait").expectSlowExit(0)
	s.send(`{"order_id":"order-1"}`)
	s.checkStamped("order-1", `"count":1`)

	s.start(asOperator + "sed -i '/database:/s/order_id/order_di/' fencerider/policy.yaml; fencerider reload").expectExit(0)
	s.send(`{"order_id":"order-1"}`)
	s.send(`{"order_id":"order-2"}`)
	deadLetterShop{s.terminal, s.Queue + ".dead"}.awaitDeadLetters(2)
	s.Direct(http.MethodGet, "/order-2", "", http.StatusNotFound)

	s.start(asOperator + "sed -i s/order_di/order_id/ fencerider/policy.yaml; fencerider reload").expectExit(0)
	s.start(onlyBinary+asOperator+"fencerider dead-letters count jobs").expectSlowExit(1, "--rabbitmq-user", "--rabbitmq-password-file")
	s.start(onlyBinary+asOperator+"fencerider dead-letters count jobs --rabbitmq-user guest --rabbitmq-password-file guest").expectSlowExit(0, "dead letters: 2")
	s.start(onlyBinary+asOperator+s.commandsUnder(pageOfDeadLetters, "Use the management API")).expectSlowExit(0, "selected 2 of 2 dead-lettered messages", "resent")

	s.checkStamped("order-1", `"count":2`)
	s.checkStamped("order-2", `"count":1`)
	keep := onlyBinary + asOperator + "fencerider dead-letters keep jobs more --rabbitmq-management-url https://admin@rabbit.internal:15671 --rabbitmq-password-file guest"
	s.start(keep+" --dry-run").expectSlowExit(0, "queue more.dead: created")
	s.start(keep).expectSlowExit(0, "queue more.dead: created", s.Queue+": policy unchanged")
	assert.NotContains(t, s.start(keep).expectSlowExit(0), "created")

	s.onCallInAPod()
}

// onCallInAPod cancels a job, and then sends again only the jobs that a wrong policy has broken. No job has an id.
func (s *site) onCallInAPod() {
	// The pod has the sidecar's settings, and no other program.
	s.write("bin/kubectl", `#!/bin/sh
		until [ "$1" = /fencerider ]; do shift; done; shift
		PATH= exec "$HOME/bin/fencerider" --env-file "$HOME/fencerider/fencerider.env" "$@"`)
	s.start("chmod +x bin/kubectl").expectExit(0)
	printed := s.codeBlocks(s.files+"/"+runbookPage, "In Kubernetes")
	s.start("cat >>fencerider/operator.env <<EOF\n" + strings.TrimSpace(printed[0]) + "\nEOF").expectExit(0)
	function, commands, _ := strings.Cut(printed[1], "\n")
	inPod := func(command string) string {
		return s.start("cd fencerider\n" + function + "\n" + command).expectSlowExit(0)
	}
	pasted := func(command, output string) string {
		return regexp.MustCompile(`fencerider ` + command + ` .*`).FindString(output)
	}
	messages := deadLetterShop{s.terminal, s.Queue + ".dead"}
	withKey := func(old, next string) {
		s.start(asOperator + "sed -i '/database:/s/" + old + "/" + next + "/' fencerider/policy.yaml; fencerider reload").expectExit(0)
	}
	withKey("order_id", "order_di")
	for order := range 12 {
		s.send(fmt.Sprintf(`{"order_id":"order-1%d"}`, order))
	}
	messages.awaitDeadLetters(12)
	withKey("order_di", "order_id")
	s.send(`{"order_id":"order-7","seconds":3600}`)

	advice := inPod(pasted("cancel", inPod("until fencerider why order-7 | grep 'fencerider cancel'; do sleep 0.5; done")))
	messages.awaitDeadLetters(13)
	selection := commands[strings.Index(commands, "fencerider dead-letters list"):]
	assert.Contains(s.T, inPod(strings.ReplaceAll(selection, "KeyError", "order_di")), "selected 12 of 13 dead-lettered messages")

	assert.Equal(s.T, 1, s.QueueDepth(messages.dead))
	inPod(pasted("dead-letters drop", advice))
	assert.Zero(s.T, s.QueueDepth(messages.dead))
}
