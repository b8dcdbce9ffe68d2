package manual

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestSetupNeedsOnlyWhatTheScriptsNeedOfRabbitmqctl(t *testing.T) {
	t.Parallel()
	s, _ := emptySite(t, "secret")
	vhost := "/" + s.user
	s.start(s.rabbitmqctl + " add_vhost " + vhost).expectSlowExit(0)
	t.Cleanup(func() { s.start(s.rabbitmqctl + " delete_vhost " + vhost).expectSlowExit(0) })
	// Like Debian's wrapper, this one passes its arguments through a second shell.
	s.write("narrow", `case $1 in list_users | add_user | eval) ;; *) exit 1 ;; esac
		for word; do line="$line \"$(printf %s "$word" | sed 's/"/\\"/g')\""; done
		exec sh -c "`+s.rabbitmqctl+` $line"`)
	const odd = `a\\b\$c`
	options := "--rabbitmqctl 'sh narrow' --rabbitmq rabbit.internal:5672/" + vhost + " --queues '" + odd + "'"

	s.setUp(options).expectSlowExit(0, " 0 failed")

	assert.Contains(t, s.start(s.rabbitmqctl+" list_permissions -p "+vhost).expectSlowExit(0), odd)
	s.setUp(options).expectSlowExit(0, "permissions unchanged", "policy unchanged")
}

func TestSetupWorksThroughAScriptThatHidesAShell(t *testing.T) {
	t.Parallel()
	s, _ := emptySite(t, "secret")
	s.write("remote", `exec sh -c "`+s.rabbitmqctl+` $*"`) // like ssh

	s.setUp("--rabbitmqctl 'sh remote'").expectSlowExit(0, "set the policy", " 0 failed")
}

func TestSetupReadsPermissionsInEveryLocale(t *testing.T) {
	t.Parallel()
	s, _ := emptySite(t, "secret")
	s.env = append(s.env, "LANG=C", "LC_ALL=C")
	s.setUp("--queues 'büro|注文'").expectSlowExit(0)

	s.setUp("--queues 'büro|注文'").expectSlowExit(0, "permissions unchanged")
}

func TestSetupWithoutAnAdministratorOfRabbitMQSaysHowToContinue(t *testing.T) {
	t.Parallel()
	s, _ := emptySite(t, "secret")
	// The management API answers like this to a user who lacks the tag.
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/api/definitions" {
			http.NotFound(w, r)
			return
		}
		w.WriteHeader(http.StatusUnauthorized)
	}))
	t.Cleanup(api.Close)
	password, _ := s.AMQP.User.Password()
	s.write("tenant", password)
	s.start("cp " + examplePolicy + " policy.yaml").expectExit(0)
	printed, _, _ := strings.Cut(s.commandsUnder(setupPage, "On a hosted broker without an administrator"), "--set")
	setup := printed + passwordFiles + " --user " + s.user + " --set FENCERIDER_COUCH_LISTEN=" + s.couchListen

	refused := s.start(setup+" --queue "+s.Queue+" --rabbitmq "+s.AMQP.Host+" --rabbitmq-password-file tenant"+
		" --rabbitmq-management-url http://tenant@"+api.Listener.Addr().String()+"/api").expectSlowExit(2, "lacks the administrator tag")

	own := strings.NewReplacer("USER@", s.AMQP.User.Username()+"@", "/PATH/TO/PASSWORD", s.dir+"/tenant", "127.0.0.1:5673", s.amqpListen)
	s.start(setup + " " + own.Replace(regexp.MustCompile(`--set .*`).FindString(refused))).expectSlowExit(0)
	s.start(asOperator+"fencerider doctor").expectSlowExit(0, "rabbitmq: login", " 0 failed")
}

// hostedBroker is a broker with the management API, and a terminal.
type hostedBroker struct {
	*terminal
	broker     *harness.DedicatedBroker
	management string
}

func (h hostedBroker) runKeep(address, queue string) *script {
	return h.start("fencerider dead-letters keep " + queue + " --rabbitmq-management-url http://guest@" + address + " --rabbitmq-password-file guest")
}

func (h hostedBroker) checkRejectedJobIsDeadLettered(queue string) {
	h.T.Helper()
	require.NoError(h.T, h.Channel.Publish("", queue, false, false, amqp091.Publishing{}))
	leasetest.Eventually(h.T, "a worker has rejected the job", func() bool {
		job, found, err := h.Channel.Get(queue, false)
		return err == nil && found && job.Reject(false) == nil
	})
	deadLetterShop{h.terminal, queue + ".dead"}.awaitDeadLetters(1)
}

// provider returns a management API that adds a key to each policy that is imported.
func (h hostedBroker) provider() (address string) {
	forward := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: h.management})
	link := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var imported json.RawMessage
		if r.Method == http.MethodPost && json.NewDecoder(r.Body).Decode(&imported) == nil {
			header, extended := r.Header, strings.ReplaceAll(string(imported), `"definition":{`, `"definition":{"max-length":8000000,`)
			r = httptest.NewRequest(r.Method, r.URL.Path, strings.NewReader(extended))
			r.Header = header
		}
		forward.ServeHTTP(w, r)
	}))
	h.T.Cleanup(link.Close)
	return link.Listener.Addr().String()
}

// runKeepWithRabbitmqctl is keep through rabbitmqctl.
func (h hostedBroker) runKeepWithRabbitmqctl(queue string) *script {
	services, err := filepath.Abs("deploy/services.sh")
	require.NoError(h.T, err)
	return h.start("fencerider dead-letters keep " + queue + " --rabbitmqctl '" + services + " ctl " + h.broker.Dir() + "'")
}

// setOldPolicy stores a policy for a new queue without a check of its keys, as an upgrade leaves it.
func (h hostedBroker) setOldPolicy(queue, keys string) {
	_, err := h.Channel.QueueDeclare(queue, true, false, false, false, nil)
	require.NoError(h.T, err)
	h.broker.RunServicesScript("ctl", "eval", `Name = <<"`+queue+`">>,
		Policy = [{<<"pattern">>, Name}, {<<"definition">>, [`+keys+`]}, {<<"priority">>, 0}, {<<"apply-to">>, <<"queues">>}],
		case code:which(rabbit_db_rtparams) of
		  non_existing -> mnesia:dirty_write(rabbit_runtime_parameters, {runtime_parameters, {<<"/">>, <<"policy">>, Name}, Policy});
		  _ -> rabbit_db_rtparams:set(<<"/">>, <<"policy">>, Name, Policy)
		end.`)
}

func newHostedBroker(t *testing.T, conf string) (h hostedBroker) {
	t.Helper()
	h.broker, h.management = harness.NewBrokerWithManagementAPI(t, conf)
	w := harness.NewWorld(t)
	w.UseBroker(h.broker)
	h.terminal = newTerminalOf(t, w, harness.Binary(t, "plain"), ".")
	h.write("guest", "guest")
	return h
}

func TestKeepOmitsPolicyKeysThatRabbitMQRefuses(t *testing.T) {
	t.Parallel()
	shared, err := amqp091.Dial(leasetest.Service(t, "FENCERIDER_TEST_AMQP_URL"))
	require.NoError(t, err)
	require.NoError(t, shared.Close())
	deniesLocator, conf := fmt.Sprint(shared.Properties["version"]) >= "4", ""
	if deniesLocator {
		conf = "deprecated_features.permit.queue_master_locator = false" // the default from RabbitMQ 4.3 on
	}
	h := newHostedBroker(t, conf)
	const keys = `{<<"max-length">>, 7}, {<<"queue-master-locator">>, <<"min-masters">>}, {<<"of-a-plugin">>, 1}`

	for queue, keep := range map[string]func(queue string) *script{
		"controlled": h.runKeepWithRabbitmqctl,
		"managed":    func(queue string) *script { return h.runKeep(h.management, queue) },
	} {
		h.setOldPolicy(queue, keys)

		planned := keep(queue + " --dry-run").expectSlowExit(0)
		made := keep(queue).expectSlowExit(0, "leaves out of-a-plugin", `"max-length":7`, "queue "+queue+".dead: created")

		assert.Equal(t, deniesLocator, strings.Contains(planned, "leaves out queue-master-locator"), planned)
		assert.Equal(t, deniesLocator, strings.Contains(made, "leaves out queue-master-locator"), made)
		h.checkRejectedJobIsDeadLettered(queue)
		assert.NotRegexp(t, "set the|created|bound", keep(queue).expectSlowExit(0))
	}

	// The broker takes the policy of the dead letters, and then refuses the copy.
	h.setOldPolicy("invalid", `{<<"max-length">>, -1}`)
	h.runKeep(h.management, "invalid").expectSlowExit(1, "set the policy fencerider.invalid.dead", "not a valid maximum length")
}

// The steps share one broker, whose start takes the longest.
func TestDeadLetterQueueIsConfiguredThroughTheManagementAPI(t *testing.T) {
	t.Parallel()
	h := newHostedBroker(t, "collect_statistics_interval = 500")
	for _, queue := range []string{"orders.new", "extended", "short", "mirrored"} {
		_, err := h.Channel.QueueDeclare(queue, true, false, false, false, nil)
		require.NoError(t, err)
	}

	h.broker.RunServicesScript("ctl", "set_policy", "--priority", "1", "--apply-to", "queues", "fencerider.orders.new", "^orders&new$",
		`{"dead-letter-exchange": "orders.new.dead-letters"}`)
	h.runKeep(h.management, "orders.new").expectSlowExit(0)
	h.checkRejectedJobIsDeadLettered("orders.new")

	h.runKeep(h.provider(), "extended").expectSlowExit(0)
	h.checkRejectedJobIsDeadLettered("extended")

	// Only RabbitMQ 3 accepts this policy, which stays after an upgrade.
	h.broker.RunServicesScript("ctl", "eval", `Keys = [{<<"ha-mode">>, <<"all">>}],
		case application:get_key(rabbit, vsn) of
		  {ok, "3." ++ _} -> rabbit_policy:set(<<"/">>, <<"ha">>, <<"^mirrored">>, Keys, 0, <<"queues">>, <<"test">>);
		  _ -> rabbit_db_rtparams:set(<<"/">>, <<"policy">>, <<"ha">>,
		    [{<<"pattern">>, <<"^mirrored">>}, {<<"definition">>, Keys}, {<<"priority">>, 0}, {<<"apply-to">>, <<"queues">>}])
		end.`)
	h.runKeep(h.management, "mirrored").expectSlowExit(0)
	h.checkRejectedJobIsDeadLettered("mirrored")

	h.broker.RunServicesScript("ctl", "set_operator_policy", "brief", "^short", `{"message-ttl": 3000}`)
	h.runKeep(h.management, "short").expectSlowExit(0, "warning: the message-ttl of the operator policy brief")
	h.write("policy.yaml", "{version: 2, rabbit: {acks: [{queue: short, key: id}]}}")
	h.start(h.production() + "until fencerider doctor --env-file fencerider.env --policy policy.yaml --rabbitmq-management-url http://guest:guest@" + h.management +
		" | grep 'warning .*short.dead: the operator policy brief applies'; do sleep 0.5; done").expectSlowExit(0)
}
