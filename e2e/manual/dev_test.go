package manual

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestDevRefusesTheJobWhoseLeaseIsRevoked(t *testing.T) {
	t.Parallel()
	x := newTerminal(t)
	run := x.start(x.addresses() + "fencerider dev --policy deploy/examples/queue/policy.yaml -- sh -c 'while :; do python3 deploy/examples/queue/pika_worker.py; done'")
	run.waitForOutput("not for production")
	x.send(`{"target_id":"a"}`)
	run.waitForOutput("released (key a, token 1)", "acquired (key a", "write    "+x.DB+"/a (key a", "ack      queue "+x.Queue)
	x.start("fencerider status; fencerider dev revoke").expectExit(0, "accepted", "allowed by the sidecar",
		"the lease of the next write will be revoked")
	x.send(`{"target_id":"b"}`)
	run.waitForOutput("LOST (key b, token 1): revoked", "REFUSED", "lease_lost")
	x.checkStamped("b", `"fencing_token":2`)
	x.checkStamped("b", `"count":1`)
}

// TestDevRunsShareOneStoreThatOutlivesThem has workers with CouchDB alone, behind a path, and with the database in their address.
func TestDevRunsShareOneStoreThatOutlivesThem(t *testing.T) {
	t.Parallel()
	x := newTerminal(t)
	gateway := httptest.NewServer(http.StripPrefix("/couch", httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: x.Couch.Host})))
	defer gateway.Close()
	worker := func(id, then string) *script {
		return x.start(fmt.Sprintf(`COUCHDB_URL=http://%s@%s/couch/%s fencerider dev -- sh -c 'curl -sS -X PUT $COUCHDB_URL/%s -d {}; %s'`,
			x.Couch.User, gateway.Listener.Addr(), x.DB, id, then))
	}
	first := worker("1", "sleep 600")
	first.waitForOutput(`"ok":true`)
	second := worker("2", "sleep 600")
	second.waitForOutput("dev revoke")
	first.stop()
	second.waitForOutput(`"ok":true`)
	x.start("fencerider dev revoke").expectExit(0, "revoked the lease of default")
	second.expectExit(5, "LOST")
	if _, err := os.Stat(filepath.Join(x.dir, "fencerider", "valkey.sock")); err == nil {
		t.Error("the private store outlives the last run")
	}
	worker("3", "exit 9").expectExit(9)
	if got := fmt.Sprint(x.DocumentToken("1"), x.DocumentToken("2"), x.DocumentToken("3")); got != "1 2 3" {
		t.Errorf("the documents have the tokens %s", got)
	}
}

// TestDevWithAPolicyTakesOverTheQuickStart follows the order of the README. The other terminal has no variable of the first.
func TestDevWithAPolicyTakesOverTheQuickStart(t *testing.T) {
	t.Parallel()
	x := newTerminal(t)
	write := func(flags, id string) {
		x.start(x.addresses()+fmt.Sprintf(`fencerider dev %s -- sh -c 'curl -sS -X PUT $COUCHDB_URL/%s/%s -d "$0"' '{"target_id":"%[3]s","count":1}'`,
			flags, x.DB, id)).expectExit(0, `"ok":true`)
	}
	write("", "tried")
	write("--target other", "foreign")
	run := x.start(x.addresses() + "fencerider dev --policy deploy/examples/queue/policy.yaml -- sh -c 'while :; do python3 deploy/examples/queue/pika_worker.py; done'")
	x.send(`{"target_id":"tried"}`)
	x.checkStamped("tried", `"count":2`)
	x.start("fencerider doctor").expectExit(0, "couchdb: database "+x.DB+": exists", "rabbitmq: login", "namespace "+x.Namespace)
	x.send(`{"target_id":"foreign"}`)
	run.waitForOutput("lock_mismatch")
	x.start("fencerider relock --database "+x.DB).expectExit(0, "moved:    1")
	x.send(`{"target_id":"foreign"}`)
	run.waitForOutput("write    " + x.DB + "/foreign (key foreign")

	password, _ := x.Couch.User.Password()
	assert.NotContains(t, x.read(filepath.Join(x.dir, "fencerider", "1", "env")), password)
}

func TestDevTakesCelerysBrokerAndANamedStore(t *testing.T) {
	t.Parallel()
	x := newTerminal(t)
	x.start(fmt.Sprintf(`CELERY_BROKER_URL='py%s/?heartbeat=9' FENCERIDER_VALKEY_URL=%s fencerider dev --target t -- sh -c 'echo $CELERY_BROKER_URL; amqp-publish -u ${AMQP_URL%%//*} -r jobs -b hi'`,
		x.AMQP, x.Valkey)).expectExit(0, "//?heartbeat=9", "publish ", "(key t, token 1)")
	if got := harness.Bodies(x.DrainQueue()); got != "hi/1" {
		t.Errorf("the queue has %s", got)
	}
}

func TestDevNamesWhatIsMissing(t *testing.T) {
	t.Parallel()
	x := newTerminal(t)
	x.start("fencerider dev -- true").expectExit(2, "set COUCHDB_URL")
	x.start("AMQP_URL=rabbit:5672 fencerider dev -- true").expectExit(2, "AMQP_URL: must be a URL")
	x.start("COUCHDB_URL=http://"+harness.FreeAddr(t)+" fencerider dev -- true").expectExit(3, "cannot reach COUCHDB_URL")
	x.start("AMQP_URL=amqp://"+harness.FreeAddr(t)+" fencerider dev -- true").expectExit(3, "cannot reach AMQP_URL")
	x.start("fencerider dev revoke").expectExit(3, "no `fencerider dev`")
	x.start("fencerider --env-file nowhere lease list").expectExit(2, "env file nowhere: cannot be read")
}

func TestDevExplainsWhyNoJobCanArrive(t *testing.T) {
	t.Parallel()
	x := newTerminal(t)
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer silent.Close()

	x.start("AMQP_URL=amqp://" + silent.Addr().String() + " fencerider dev -- true").waitForOutput("waiting for a reply from RabbitMQ")
	x.start("COUCHDB_URL=http://" + silent.Addr().String() + " fencerider dev -- true").waitForOutput("waiting for a reply from CouchDB")

	const withQueues = "fencerider dev --policy deploy/examples/queue/policy.yaml -- true"
	x.start("COUCHDB_URL="+x.Couch.String()+" "+withQueues).expectExit(0, "AMQP_URL is not set")
	complete := x.start(x.addresses() + withQueues)
	complete.expectExit(0)
	assert.NotContains(t, complete.out.String(), "AMQP_URL is not set")
}

func TestExecPassesItsAssignedPortToTheWorker(t *testing.T) {
	t.Parallel()
	x := newTerminal(t)
	settings := x.production() + "export FENCERIDER_COUCH_LISTEN=127.0.0.1:0\n"
	run := x.start(settings + `fencerider exec --env-file fencerider.env --target t -- sh -c 'echo "at $COUCHDB_URL;"; sleep 600' --env-file=the-workers`)
	run.waitForOutput("/;")
	address := regexp.MustCompile(`at (\S+)/;`).FindStringSubmatch(run.out.String())[1]
	addresses := []string{address}
	if ln, err := net.Listen("tcp", "[::1]:0"); err == nil {
		_ = ln.Close()
		addresses = append(addresses, strings.Replace(address, "127.0.0.1", "[::1]", 1))
	}
	for i, at := range addresses {
		if a, err := x.Do(at, http.MethodPut, fmt.Sprint("/", i), "{}"); assert.NoError(t, err, at) {
			assert.Equal(t, uint64(1), x.DocumentToken(fmt.Sprint(i)), "%s: %+v", at, a)
		}
	}
	x.start(settings+"fencerider follow --env-file fencerider.env -- true").expectExit(2, "uses port 0")
}

func TestDevRevokeCostsOneAttempt(t *testing.T) {
	t.Parallel()
	x := newTerminal(t)
	command := x.addresses() + "fencerider dev --policy deploy/examples/queue/policy.yaml -- sh -c 'while :; do python3 deploy/examples/queue/pika_worker.py; done'"
	first, second := x.start(command), x.start(command)
	output := func() string { return first.out.String() + second.out.String() }
	leasetest.Eventually(t, "both workers consume", func() bool {
		queue, err := x.Channel.QueueDeclarePassive(x.Queue, true, false, false, false, nil)
		return err == nil && queue.Consumers == 2
	})

	x.start("fencerider dev revoke").expectExit(0, "the lease of the next write will be revoked")
	for _, target := range []string{"a", "b"} {
		x.send(`{"target_id":"` + target + `"}`)
	}
	leasetest.Eventually(t, "both jobs are done", func() bool { return strings.Count(output(), "ack      queue") == 2 })
	assert.Equal(t, 1, strings.Count(output(), "LOST"), output())
}

func TestDevRevokeDoesNotAffectTheNextHolder(t *testing.T) {
	t.Parallel()
	x := newTerminal(t)
	holder := x.counter(1, "sleep 600")
	holder.waitForOutput(`"ok":true`)
	next := x.counter(2, "")
	next.waitForOutput("dev revoke")

	x.start("fencerider dev revoke").expectExit(0, "revoked the lease of default")
	holder.expectExit(5, "LOST")
	next.expectExit(0, `"ok":true`)
}

func TestDevKeepsTheAddressOfItsStatusPage(t *testing.T) {
	t.Parallel()
	x := newTerminal(t)
	address := func() string {
		run := x.start(x.addresses() + "fencerider dev -- true")
		run.expectExit(0, "status page: ")
		return regexp.MustCompile(`status page: \S+`).FindString(run.out.String())
	}
	first := address()
	assert.Equal(t, first, address())
}

func TestCommandsThatAreAdvisedWorkUnderDev(t *testing.T) {
	t.Parallel()
	x := newTerminal(t)
	run := x.counter(1, "sleep 600")
	run.waitForOutput(`"ok":true`)

	for _, command := range []string{"status", "quarantine list", "log list", "recover --dry-run"} {
		x.start("fencerider " + command).expectExit(0)
	}
	why := x.start("fencerider why default")
	why.expectExit(0, "what to do")
	x.start(regexp.MustCompile(`(?m)^ +fencerider .*`).FindString(why.out.String())).expectExit(0, "revoked the lease of default")
	run.expectExit(5)
}

func TestDoctorFindsNothingWrongWithAHealthyRunOfDev(t *testing.T) {
	t.Parallel()
	x := newTerminal(t)
	x.hideValkey()
	x.write("policy.yaml", `
version: 2
couch: {rules: [{database: results, identity: {target_id: "{any:doc._id}"}}]}
rabbit: {acks: [{queue: jobs, identity: {target_id: "{any:body.target_id}"}, acquire: on_delivery}]}
`)
	x.start(x.addresses() + "fencerider dev --policy policy.yaml -- sh -c 'echo started; sleep 600'").waitForOutput("started")

	x.start("fencerider doctor --strict").expectExit(0, "0 not checked, 0 warnings, 0 failed", "the production checks are skipped")
}

func TestPolicyWithSeveralOpenRulesStartsWithOneWarning(t *testing.T) {
	t.Parallel()
	x := newTerminal(t)
	x.write("policy.yaml", "{version: 2, couch: {unmatched: pass}, rabbit: {unmatched: pass}}")

	run := x.start(x.addresses() + "fencerider dev --policy policy.yaml -- fencerider status")
	run.expectExit(0, "couch.unmatched: pass", "rabbit.unmatched: pass")
	assert.Equal(t, 1, strings.Count(run.out.String(), "fencerider warn"), run.out.String())
}
