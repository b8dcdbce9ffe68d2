package harness

import (
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/gofrs/flock"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// Login says whose user a worker's writes have.
type Login string

// The logins, as the settings spell them.
const (
	WorkerLogin  Login = "worker"
	SidecarLogin Login = "sidecar"
)

// AlternateLogin returns one login for an even number and the other for an odd one.
func AlternateLogin(n int) Login { return []Login{WorkerLogin, SidecarLogin}[n%2] }

// Settings returns the settings of a sidecar for the login.
func (l Login) Settings() []string {
	return []string{"FENCERIDER_COUCH_LOGIN=" + string(l), "FENCERIDER_AMQP_LOGIN=" + string(l)}
}

// The users that deploy/rabbitmq/setup.sh creates for all worlds of a broker: a pair for workers that
// log in, and one for sidecars that log in for their workers.
const (
	brokerSidecar     = "recommended-sidecar"
	brokerWorker      = "recommended-worker"
	brokerSidecarOnly = "recommended-alone"
	userPassword      = "recommended-password"
)

// WritersDocument is the design document that deploy/couchdb/setup.sh writes.
const WritersDocument = "_design/fencerider-writers"

// users are the names with which sidecars and workers log in. An empty name means the administrator.
type users struct{ sidecarCouch, workerCouch, sidecarAMQP, workerAMQP string }

// NewRecommendedWorld creates a world as [World.ApplyRecommendedSetup] describes it, whose sidecars all have one login.
func NewRecommendedWorld(t testing.TB, login Login) *World {
	t.Helper()
	w := NewWorld(t)
	w.ApplyRecommendedSetup()
	w.Settings = append(w.Settings, login.Settings()...)
	return w
}

// ApplyRecommendedSetup runs the shipped set-up scripts. From then on the world's sidecars and workers have the
// users that the scripts create, whatever the addresses in their settings say. The test itself stays
// administrator. PouchDB Server has no users, so there everybody does.
func (w *World) ApplyRecommendedSetup() {
	w.T.Helper()
	w.setUpBroker()
	if os.Getenv("FENCERIDER_TEST_COUCHDB_KIND") != "pouchdb" {
		w.setUpCouchDB()
	}
}

// setUpBroker creates the users once for each broker, since that takes ten starts of rabbitmqctl.
func (w *World) setUpBroker() {
	w.users.sidecarAMQP, w.users.workerAMQP = brokerSidecar, brokerWorker
	dir := w.brokerDir
	if dir == "" {
		dir = leasetest.Service(w.T, "FENCERIDER_TEST_SERVICES_DIR")
	}
	done := filepath.Join(dir, "rabbitmq", "recommended")
	lock := flock.New(done + ".lock")
	require.NoError(w.T, lock.Lock())
	defer func() { _ = lock.Close() }()
	if _, err := os.Stat(done); err == nil {
		return
	}
	const queues = "q_.*"
	for sidecar, worker := range map[string]string{brokerSidecar: brokerWorker, brokerSidecarOnly: ""} {
		w.setUp("rabbitmq", sidecar, worker, []string{"RABBITMQCTL=deploy/services.sh ctl " + dir, "CONFIGURE=" + queues}, `amq\.default|`+queues, queues)
	}
	MustWrite(w.T, done, "")
}

// setUpCouchDB creates users for the world, and gives its database their rights and the validation function.
func (w *World) setUpCouchDB() {
	sidecar, worker, netrc := w.DB+"-sidecar", w.DB+"-worker", filepath.Join(w.T.TempDir(), "netrc")
	secret, _ := w.Couch.User.Password()
	MustWrite(w.T, netrc, fmt.Sprintf("machine %s login %s password %s\n", w.Couch.Hostname(), w.Couch.User.Username(), secret))
	w.setUp("couchdb", sidecar, worker, []string{"COUCHDB_URL=" + strings.TrimSuffix(w.CouchURLWithoutAuth(), "/"), "COUCHDB_NETRC=" + netrc}, w.DB)
	w.users.sidecarCouch, w.users.workerCouch = sidecar, worker
	w.T.Cleanup(func() {
		accounts := World{T: w.T, Couch: w.Couch, DB: "_users"}
		for _, name := range []string{sidecar, worker} {
			path := "/org.couchdb.user:" + name
			accounts.Direct(http.MethodDelete, fmt.Sprint(path, "?rev=", accounts.Direct(http.MethodGet, path, "", http.StatusOK).JSON()["_rev"]), "", http.StatusOK)
		}
	})
}

// setUp runs the shipped script of a server. It creates a worker's user unless that name is empty.
func (w *World) setUp(server, sidecar, worker string, env []string, args ...string) {
	password := filepath.Join(w.T.TempDir(), "password")
	MustWrite(w.T, password, userPassword)
	cmd := exec.Command("deploy/"+server+"/setup.sh", args...)
	cmd.Env = append(append(os.Environ(), env...), "SIDECAR_USER="+sidecar, "SIDECAR_PASSWORD_FILE="+password)
	if worker != "" {
		cmd.Env = append(cmd.Env, "WORKER_USER="+worker, "WORKER_PASSWORD_FILE="+password)
	}
	if out, err := cmd.CombinedOutput(); err != nil {
		w.T.Fatalf("%s: %v\n%s", cmd.Path, err, out)
	}
}

// withUser returns a server's address with a user, or with its own for an empty name.
func withUser(server url.URL, user string) *url.URL {
	if user != "" {
		server.User = url.UserPassword(user, userPassword)
	}
	return &server
}

// WorkerCouch returns CouchDB's address with the login of workers.
func (w *World) WorkerCouch() *url.URL { return withUser(*w.Couch, w.users.workerCouch) }

// WorkerAMQP returns RabbitMQ's address with the login of workers.
func (w *World) WorkerAMQP() *url.URL { return withUser(*w.AMQP, w.users.workerAMQP) }

// applyTo puts the sidecar's users into the addresses among its settings.
func (u users) applyTo(settings []string) {
	if u.sidecarAMQP != "" && slices.Contains(settings, "FENCERIDER_AMQP_LOGIN=sidecar") {
		u.sidecarAMQP = brokerSidecarOnly
	}
	userOf := map[string]string{"FENCERIDER_COUCHDB_URL": u.sidecarCouch, "FENCERIDER_AMQP_URL": u.sidecarAMQP}
	for i, setting := range settings {
		name, value, _ := strings.Cut(setting, "=")
		if server, err := url.Parse(value); err == nil && server.Host != "" && userOf[name] != "" {
			settings[i] = name + "=" + withUser(*server, userOf[name]).String()
		}
	}
}
