package manual

import (
	"net/http"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// site is a terminal in which a deployment is set up. Tests share CouchDB and RabbitMQ, so its user, its databases and its
// queue have names of the test.
type site struct {
	*terminal
	files, rabbitmqctl, user string
	registry                 *harness.World
	couchListen, amqpListen  string
}

// The files of a site that have the administrators' passwords.
const passwordFiles = " --valkey-password-file ~/valkey-admin --couchdb-password-file ~/couchdb-admin"

func newSite(x *terminal, files string) *site {
	t := x.T
	files, err := filepath.Abs(files)
	require.NoError(t, err)
	services, err := filepath.Abs("deploy/services.sh")
	require.NoError(t, err)
	s := &site{
		terminal: x, files: files, user: x.DB, couchListen: harness.FreeAddr(t), amqpListen: harness.FreeAddr(t),
		rabbitmqctl: services + " ctl " + leasetest.Service(t, "FENCERIDER_TEST_SERVICES_DIR"),
		registry:    &harness.World{T: t, Couch: x.Couch, DB: x.DB + "-registry"},
	}
	t.Cleanup(func() {
		_, _ = s.registry.Do(s.registry.CouchURLWithoutAuth(), http.MethodDelete, "", "")
		s.deleteRabbitMQUser(s.user)
		_ = x.Channel.ExchangeDelete(x.Queue, false, false)
		_ = x.Channel.ExchangeDelete(x.Queue+".dead-letters", false, false)
		_, _ = x.Channel.QueueDelete(x.Queue+".dead", false, false, false)
	})
	x.write("valkey-admin", "secret\n")
	x.write("couchdb-admin", s.couchPassword()+"\n")
	x.env = append(x.env, "HOME="+x.dir, "files="+files, "SIDECAR_USER="+s.user, "REGISTRY_DATABASE="+s.registry.DB,
		"FENCERIDER_REGISTRY_DATABASE="+s.registry.DB, "FENCERIDER_ADMIN_LISTEN="+harness.FreeAddr(t))
	return s
}

func (s *site) couchPassword() string { return harness.Passwords(s.World)["couchdb-password"] }

func (s *site) deleteRabbitMQUser(name string) {
	_ = exec.Command("sh", "-c", s.rabbitmqctl+" delete_user "+name).Run()
}

// ownOptions returns the options of the setup that keep a test apart from others.
func (s *site) ownOptions() string {
	return " --user " + s.user + " --set FENCERIDER_COUCH_LISTEN=" + s.couchListen + " --set FENCERIDER_AMQP_LISTEN=" + s.amqpListen
}

// useServers puts the test's servers in place of those that docs/production.md names.
// Further pairs of texts take precedence.
func (s *site) useServers(valkey *valkeyServer, further ...string) {
	admin, policy := s.Couch.User.Username(), s.dir+"/"+examplePolicy
	s.names = strings.NewReplacer(append(further,
		"/usr/share/fencerider/"+examplePolicy, policy, "$files/"+examplePolicy, policy, "/usr/share/fencerider", s.files,
		"valkey.internal:6379", valkey.address, "rabbit.internal:5672", s.AMQP.Host,
		"admin@couchdb.internal:5984", admin+"@"+s.Couch.Host, "couchdb.internal:5984", s.Couch.Host,
		"couchdb_admin=admin couchdb_admin_password=secret", "couchdb_admin="+admin+" couchdb_admin_password="+s.couchPassword(),
		"=rabbitmqctl", "='"+s.rabbitmqctl+"'", "--rabbitmqctl rabbitmqctl", "--rabbitmqctl '"+s.rabbitmqctl+"'"+s.ownOptions(),
		"127.0.0.1:5985", s.couchListen, "127.0.0.1:5673", s.amqpListen,
		"127.0.0.1:5986", harness.FreeAddr(s.T), "127.0.0.1:5674", harness.FreeAddr(s.T), "127.0.0.1:9465", harness.FreeAddr(s.T),
		"celery -A", "python3 -m celery -A", "celery -b", "python3 -m celery -b", "celery call", "python3 -m celery call",
		"_user=fencerider", "_user="+s.user, "http://fencerider@", "http://"+s.user+"@", "amqp://fencerider@", "amqp://"+s.user+"@",
		"results", s.DB, "jobs", s.Queue,
	)...)
}

// setupCommand returns the command of docs/production.md#set-it-up, to which flags can be added.
func (s *site) setupCommand() string {
	return strings.TrimSpace(s.commandsUnder(s.files+"/docs/production.md", "Set it up"))
}

// expectSlowExit is ends for commands that call rabbitmqctl several times, which takes minutes on a busy machine.
func (s *script) expectSlowExit(want int, texts ...string) (output string) {
	s.t.Helper()
	leasetest.EventuallyIn(s.t, 5*time.Minute, "the commands end", func() bool { return len(s.ended) > 0 })
	s.expectExit(want)
	for _, text := range texts {
		require.Contains(s.t, s.out.String(), text)
	}
	return s.out.String()
}
