package manual

import (
	"encoding/json"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

// lastScripts is v0.13.0, the last release whose deploy/setup.sh did the work itself.
const lastScripts = "58cb95d4"

const oddPassword = `a "b" 'c' \n $(d) #e:f@g/%41&ü*`

// usedDefinitions are those of a broker that others use. Quorum queues lack a key of "lazy", and classic ones that of "limited".
const usedDefinitions = `{
"vhosts": [{"name": "shop"}],
"users": [
  {"name": "admin", "password": ADMIN, "tags": ["administrator"]},
  {"name": "web", "password": "old", "tags": ["monitoring"]},
  {"name": "settler", "password": "old", "tags": ["management"]}],
"permissions": [
  {"user": "guest", "vhost": "shop", "configure": ".*", "write": ".*", "read": ".*"},
  {"user": "web", "vhost": "shop", "configure": "", "write": ".*", "read": "^mail$"},
  {"user": "web", "vhost": "/", "configure": "a", "write": "b", "read": "c"}],
"policies": [
  {"vhost": "shop", "name": "most", "pattern": "^(?!amq\\.|late)", "apply-to": "all", "priority": 2, "definition": {"max-length": 5000}},
  {"vhost": "shop", "name": "lazy", "pattern": "^(fast|safe)$", "apply-to": "queues", "priority": 5, "definition": {"queue-mode": "lazy"}},
  {"vhost": "shop", "name": "limited", "pattern": "^plain", "apply-to": "queues", "priority": 6, "definition": {"delivery-limit": 3}},
  {"vhost": "shop", "name": "exchanges", "pattern": ".*", "apply-to": "exchanges", "priority": 9, "definition": {"alternate-exchange": "x"}},
  {"vhost": "shop", "name": "fencerider.own", "pattern": "^own$", "apply-to": "queues", "priority": 7, "definition": {"max-length": 1}},
  {"vhost": "/", "name": "elsewhere", "pattern": ".*", "apply-to": "all", "priority": 50, "definition": {"message-ttl": 1000}}],
"queues": [
  {"vhost": "shop", "name": "fast", "durable": true, "auto_delete": false, "arguments": {}},
  {"vhost": "shop", "name": "plain.1", "durable": true, "auto_delete": false, "arguments": {}},
  {"vhost": "shop", "name": "safe", "durable": true, "auto_delete": false, "arguments": {"x-queue-type": "quorum"}},
  {"vhost": "shop", "name": "own", "durable": true, "auto_delete": false, "arguments": {"x-dead-letter-exchange": "amq.direct"}}]
}`

// usedSite has its own Valkey and RabbitMQ, and its own names at CouchDB.
type usedSite struct {
	*site
	valkey                 *valkeyServer
	management, couchAlone string
}

func newUsedSite(t *testing.T) *usedSite {
	t.Helper()
	s := &usedSite{}
	s.site, s.valkey = emptySite(t, oddPassword)
	broker, management := harness.NewBrokerWithManagementAPI(t, "")
	s.AMQP, s.management, s.rabbitmqctl = broker.URL, management, s.files+"/deploy/services.sh ctl "+broker.Dir()
	s.useServers(s.valkey)
	s.couchAlone = s.aloneAtCouchDB()
	s.env = append(s.env, "RABBITMQCTL="+s.rabbitmqctl)

	quoted, _ := json.Marshal(oddPassword)
	harness.MustWrite(t, s.dir+"/used.json", strings.Replace(usedDefinitions, "ADMIN", string(quoted), 1))
	s.start(s.definitions() + ` -H Content-Type:application/json -d @used.json; $RABBITMQCTL set_user_limits web '{"max-connections": 9}'`).expectSlowExit(0)

	appendTo(t, s.valkey.dir+"/users", "user default on #"+s.start("sha256sum <valkey-admin").expectSlowExit(0)[:64]+" ~* &* +@all\nuser shop on >shop ~shop:* +get")
	s.valkey.restartWith("--aclfile", s.valkey.dir+"/users")
	s.runValkeyCommand(s.valkey, "set shop:cart 1")

	for suffix, security := range map[string]string{
		"-shared": `{"members": {"names": ["anna"], "roles": ["staff"]}, "admins": {"names": ["bob"]}, "note": 1}`, "-open": `{}`,
	} {
		database := harness.World{T: t, Couch: s.Couch, DB: s.DB + suffix}
		database.Direct(http.MethodPut, "", "", http.StatusCreated)
		database.Direct(http.MethodPut, "/_security", security, http.StatusOK)
		t.Cleanup(func() { _, _ = database.Do(database.CouchURLWithoutAuth(), http.MethodDelete, "", "") })
	}
	s.couch("_users").Direct(http.MethodPut, "/org.couchdb.user:"+s.user+"-web",
		`{"name": "`+s.user+`-web", "type": "user", "password": "old", "roles": ["staff"], "phone": 7}`, http.StatusCreated)
	s.start(`umask 077; mkdir fencerider; cp valkey-admin fencerider/valkey-password; cp valkey-admin fencerider/amqp-password
		printf %s "a 'b' #c:d@e/%41&ü" | tee new-password >fencerider/couchdb-password`).expectExit(0)
	return s
}

// definitions returns the command that exports the broker's definitions. Those of rabbitmqctl fail on some versions.
func (s *usedSite) definitions() string {
	return "curl -fsS -u guest:guest http://" + s.management + "/api/definitions"
}

func (s *site) couch(database string) *harness.World {
	return &harness.World{T: s.T, Couch: s.Couch, DB: database}
}

// setUpWith runs a setup, and then the scripts of a checkout for workers that log in themselves.
func (s *usedSite) setUpWith(setup, scripts string) (output string) {
	admin := s.Couch.User.Username()
	s.write("netrc", "machine other login a password b\nmachine "+s.Couch.Hostname()+"\n  login "+admin+" password "+s.couchPassword()+"\n")
	return s.start(setup+` fencerider --valkey valkey.internal:6379 --couchdb `+s.couchAlone+` --rabbitmq rabbit.internal:5672/shop \
		--policy `+examplePolicy+` --database results --database results-shared --database results-open --celery --audit \
		--queue fast --queues 'mail\..*' --queue safe --queue plain.1 --queue own --queue late --exchanges 'amq\.topic' --exchanges events \
		--set 'FENCERIDER_LEASE_JOB_ID=a-b' --set FENCERIDER_WORKER_PASSWORD_FILE=$HOME/new-password \
		--second-namespace fencerider-second --epoch 3`+s.ownOptions()+passwordFiles+`
		export SIDECAR_PASSWORD_FILE=new-password WORKER_PASSWORD_FILE=new-password
		VHOST=shop SIDECAR_USER=settler WORKER_USER=web IMPERSONATE=true DECLARE=true CONFIGURE=more bash `+scripts+`/rabbitmq/setup.sh events 'fast|safe'
		COUCHDB_URL=http://couchdb.internal:5984 COUCHDB_NETRC=netrc WORKER_USER=$SIDECAR_USER-web bash `+scripts+"/couchdb/setup.sh results results-shared",
	).expectSlowExit(0, " 0 failed")
}

// unsteady matches what differs between two runs: salts, revisions, times, ports, and random secrets.
var unsteady = regexp.MustCompile(`("(password_hash|salt|derived_key|_rev)": ?"[^"]*"|127\.0\.0\.1:\d+|(?m:^port \d+$)| # for dead-letters.*)`)

// snapshot returns all that the servers and the directory have, without this site's names.
func (s *usedSite) snapshot() map[string]string {
	all := map[string]string{
		"users of Valkey": s.runValkeyCommand(s.valkey, "acl list"), "ACL file": s.read(s.valkey.dir + "/users"),
		"valkey.conf":      s.read(s.valkey.dir + "/valkey.conf"),
		"settings":         s.runValkeyCommand(s.valkey, "config get 'append*' 'maxmemory*' save | paste - - | sort"),
		"keys":             s.runValkeyCommand(s.valkey, "keys '*' | sort"),
		"files":            s.start("cd fencerider; stat -c '%n %a' . *").expectSlowExit(0),
		"queues' policies": s.start("$RABBITMQCTL -q list_queues -p shop name policy").expectSlowExit(0),
		"limits":           s.start("$RABBITMQCTL -q list_user_limits --global").expectSlowExit(0),
	}
	for _, name := range []string{"fencerider.env", "operator.sh", "namespaces", "policy.yaml", "valkey-password"} {
		all[name] = s.read(s.dir + "/fencerider/" + name)
	}
	all["operator.sh"] = regexp.MustCompile(`RABBITMQCTL='.*'`).ReplaceAllString(all["operator.sh"], "")
	// The scripts are older than the sidecar's URLs in that file, and than the command cancel.
	all["operator.sh"] = regexp.MustCompile(`.*AMQP_URL.*\n`).ReplaceAllString(all["operator.sh"], "")
	all["operator.sh"] = strings.NewReplacer("'cancel '* | ", "", "Only three", "Only two").Replace(all["operator.sh"])
	var exported map[string]json.RawMessage
	require.NoError(s.T, json.Unmarshal([]byte(s.start(s.definitions()).expectSlowExit(0)), &exported))
	for _, kind := range []string{"users", "vhosts", "permissions", "topic_permissions", "policies", "parameters", "queues", "exchanges", "bindings"} {
		all["RabbitMQ's "+kind] = s.sortedJSON(string(exported[kind]))
	}
	// The scripts are older than the permission to republish.
	all["RabbitMQ's permissions"] = regexp.MustCompile(`\|\^\(\(fencerider[\\.]+republish[^$]*\$`).ReplaceAllString(all["RabbitMQ's permissions"], "")
	for _, database := range []string{s.DB, s.DB + "-shared", s.DB + "-open", s.registry.DB} {
		design, err := s.couch(database).Do(s.CouchURLWithoutAuth(), http.MethodGet, "/_design/fencerider-writers", "")
		require.NoError(s.T, err)
		security := s.couch(database).Direct(http.MethodGet, "/_security", "", http.StatusOK)
		all["database "+strings.TrimPrefix(database, s.DB)] = s.sortedJSON("[" + security.Body + "," + design.Body + "]")
	}
	for _, suffix := range []string{"", "-web"} {
		all["CouchDB's user "+suffix] = s.sortedJSON("[" + s.couch("_users").Direct(http.MethodGet, "/org.couchdb.user:"+s.user+suffix, "", http.StatusOK).Body + "]")
	}
	for subject, text := range all {
		all[subject] = s.withoutNames(text)
	}
	return all
}

// withoutNames also sorts the lines, whose order can depend on those names.
func (s *usedSite) withoutNames(text string) string {
	names := strings.NewReplacer(s.dir, "HOME", s.valkey.dir, "VALKEY", s.Namespace, "NAMESPACE", s.user, "USER", s.Queue, "QUEUE")
	lines := slices.Sorted(strings.SplitSeq(unsteady.ReplaceAllString(names.Replace(text), ""), "\n"))
	return strings.TrimSpace(strings.Join(lines, "\n"))
}

// sortedJSON prints each object of an array in one line, with sorted fields.
func (s *usedSite) sortedJSON(array string) string {
	var objects []map[string]any
	require.NoError(s.T, json.Unmarshal([]byte(array), &objects))
	var lines strings.Builder
	for _, object := range objects {
		require.NoError(s.T, json.NewEncoder(&lines).Encode(object))
	}
	return lines.String()
}

// checkLogins checks the passwords, whose hashes cannot be compared.
func (s *usedSite) checkLogins() {
	password := s.read(s.dir + "/new-password")
	for _, user := range []string{"web", "settler"} {
		connection, err := amqp091.Dial("amqp://" + url.UserPassword(user, password).String() + "@" + s.AMQP.Host + "/shop")
		require.NoError(s.T, err, user)
		require.NoError(s.T, connection.Close())
	}
	s.start(`curl -fsS -u "$SIDECAR_USER-web:$(cat new-password)" http://couchdb.internal:5984/results`).expectSlowExit(0)
}

func TestSetupMatchesTheResultOfTheReleasedScripts(t *testing.T) {
	t.Parallel()
	released, old := harness.Released(t, lastScripts), newUsedSite(t)
	link, present := old.dir+"/bin/fencerider", harness.Binary(t, "plain")
	require.NoError(t, os.Remove(link))
	require.NoError(t, os.Symlink(harness.Binary(t, lastScripts), link))
	scripts := filepath.Join(released.Source, "deploy")
	// Through Debian's wrapper, the released script writes wrong patterns.
	old.setUpWith("unset FENCERIDER_TEST_WRAPPER; bash "+scripts+"/setup.sh", scripts)
	want := old.snapshot()
	require.Contains(t, want["queues' policies"], "safe\tfencerider.safe")

	require.NoError(t, os.Remove(link))
	require.NoError(t, os.Symlink(present, link))
	files := old.checksums()

	repeated := old.setUpWith("fencerider setup", old.files+"/deploy")

	// rabbitmq/setup.sh cannot read the passwords of its two users, so it sets them each time.
	repeated = regexp.MustCompile(`setup: user (settler|web): set the password\n`).ReplaceAllString(repeated, "")
	repeated = regexp.MustCompile(`setup: (RabbitMQ: )?user \S+: may write \S+republish.*\n`).ReplaceAllString(repeated, "")
	assert.NotRegexp(t, `(?m)^setup: .* (created|set|added|replaced|may|wrote|removed|bound|saved)\b`, repeated)
	assert.Equal(t, files, old.checksums())
	assert.Equal(t, want, old.snapshot())

	for way, options := range map[string]func(*usedSite) string{
		"rabbitmqctl": func(*usedSite) string { return "" },
		"management API": func(s *usedSite) string {
			return "--rabbitmq-management-url http://admin@" + s.management + " --rabbitmq-password-file valkey-admin"
		},
	} {
		t.Run(way, func(t *testing.T) {
			s := newUsedSite(t)

			s.setUpWith("fencerider setup "+options(s), s.files+"/deploy")

			for subject, got := range s.snapshot() {
				assert.Equal(t, want[subject], got, subject)
			}
			s.checkLogins()
		})
	}
}
