package manual

import (
	"crypto/tls"
	"net/http"
	"os"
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
	leasetest.Needs(t, harness.Python, "-c", "import pika")
	broker, management := managedBroker(t, "")
	w := worldWithoutDatabase(t)
	w.On(broker)
	s, valkey := newSite(newTerminalOf(t, w, harness.Built(t, "static"), "."), "."), emptyValkey(t, "secret")
	ca := leasetest.NewAuthority(t)
	server, sidecar := ca.Issue("server"), ca.Issue("sidecar")
	secured := func(address string, clients tls.ClientAuthType) string {
		return leasetest.NewTLSLink(t, address, &tls.Config{Certificates: []tls.Certificate{server.Pair}, ClientAuth: clients, ClientCAs: ca.Pool}).Addr()
	}
	s.useServers(valkey, "valkey.internal:6379", secured(valkey.address, tls.RequireAndVerifyClientCert),
		"rabbit.internal:5671", secured(s.AMQP.Host, tls.RequireAndVerifyClientCert),
		"admin@couchdb.internal:6984", s.Couch.User.Username()+"@"+secured(s.Couch.Host, tls.NoClientCert),
		"admin@rabbit.internal:15671", "guest@"+secured(management, tls.NoClientCert), "user operator", "user guest --rabbitmq-password-file guest")
	s.write("guest", "guest\n")
	s.write("policy.yaml", s.read(s.dir+"/"+examplePolicy))
	require.NoError(t, os.Symlink(ca.File, s.dir+"/ca.pem"))
	const onlyBinary = "PATH=$HOME/bin; "
	setup := onlyBinary + strings.TrimSpace(s.typed("docs/setup.md", "TLS and hosted brokers")) + s.ownOptions() + passwordFiles + " --rabbitmq-password-file guest"
	s.start(setup).finishes(2, "cannot reach Valkey", "nothing was changed")
	for _, name := range []string{"VALKEY", "AMQP"} {
		setup += " --set FENCERIDER_" + name + "_CERT_FILE=" + sidecar.CertFile + " --set FENCERIDER_" + name + "_KEY_FILE=" + sidecar.KeyFile
	}
	s.start(setup+" --rabbitmq-password-file valkey-admin").finishes(2, "the management API refuses guest")

	s.start(setup).finishes(0, " 0 failed")

	s.start("fencerider exec --env-file fencerider/fencerider.env -- " + harness.Python + " deploy/examples/orders/worker.py")
	s.start(asOperator + "fencerider wait").finishes(0)
	s.send(`{"order_id":"order-1"}`)
	s.stamped("order-1", `"count":1`)

	s.start(asOperator + "sed -i '/database:/s/order_id/order_di/' fencerider/policy.yaml; fencerider reload").ends(0)
	s.send(`{"order_id":"order-1"}`)
	s.send(`{"order_id":"order-2"}`)
	shopWithLetters{s.terminal, s.Queue + ".dead"}.awaitDeadLetters(2)
	s.Direct(http.MethodGet, "/order-2", "", http.StatusNotFound)

	s.start(asOperator + "sed -i s/order_di/order_id/ fencerider/policy.yaml; fencerider reload").ends(0)
	s.start(onlyBinary+asOperator+"fencerider dead-letters count jobs").finishes(1, "--rabbitmq-user")
	s.start(onlyBinary+asOperator+s.typed(pageOfDeadLetters, "With a login")).finishes(0, "dead letters: 2", "sent again: 2")

	s.stamped("order-1", `"count":2`)
	s.stamped("order-2", `"count":1`)
	keep := onlyBinary + asOperator + "fencerider dead-letters keep jobs more --rabbitmq-management-url https://admin@rabbit.internal:15671 --rabbitmq-password-file guest"
	s.start(keep+" --dry-run").finishes(0, "queue more.dead: created")
	s.start(keep).finishes(0, "queue more.dead: created", s.Queue+": policy unchanged")
	assert.NotContains(t, s.start(keep).finishes(0), "created")
}
