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

// Login selects whose credentials the sidecar uses for a worker's requests to CouchDB and RabbitMQ:
// the worker's or its own.
type Login string

// These are the values of the FENCERIDER_COUCH_LOGIN and FENCERIDER_AMQP_LOGIN settings.
const (
	WorkerLogin  Login = "worker"
	SidecarLogin Login = "sidecar"
)

// AlternateLogin returns [WorkerLogin] if n is even and [SidecarLogin] if n is odd.
func AlternateLogin(n int) Login { return []Login{WorkerLogin, SidecarLogin}[n%2] }

// Settings returns the sidecar settings that select l for both CouchDB and RabbitMQ.
func (l Login) Settings() []string {
	return []string{"FENCERIDER_COUCH_LOGIN=" + string(l), "FENCERIDER_AMQP_LOGIN=" + string(l)}
}

// These RabbitMQ users are created by deploy/rabbitmq/setup.sh, and shared by all tests on a
// broker. brokerSidecar and brokerWorker are used when workers have their own credentials.
// brokerSidecarOnly is used when the sidecar logs in on its worker's behalf.
const (
	brokerSidecar     = "recommended-sidecar"
	brokerWorker      = "recommended-worker"
	brokerSidecarOnly = "recommended-alone"
	userPassword      = "recommended-password"
)

// WritersDocument is the ID of the design document that deploy/couchdb/setup.sh creates.
const WritersDocument = "_design/fencerider-writers"

// users holds the user names with which sidecars and workers log in to CouchDB and RabbitMQ. An
// empty name stands for the administrator.
type users struct{ sidecarCouch, workerCouch, sidecarAMQP, workerAMQP string }

// NewRecommendedWorld creates a [World] and calls [World.ApplyRecommendedSetup] on it. All of the
// world's sidecars use the given login mode.
func NewRecommendedWorld(t testing.TB, login Login) *World {
	t.Helper()
	w := NewWorld(t)
	w.ApplyRecommendedSetup()
	w.Settings = append(w.Settings, login.Settings()...)
	return w
}

// ApplyRecommendedSetup runs the RabbitMQ and CouchDB setup scripts that we ship. Afterwards, the
// world's sidecars and workers log in as the restricted users that the scripts create, overriding
// any credentials in their URLs. The test itself still connects as the administrator.
//
// PouchDB Server doesn't support users, so with PouchDB Server all clients stay administrators of
// the database.
func (w *World) ApplyRecommendedSetup() {
	w.T.Helper()
	w.setUpBroker()
	if os.Getenv("FENCERIDER_TEST_COUCHDB_KIND") != "pouchdb" {
		w.setUpCouchDB()
	}
}

// setUpBroker creates the RabbitMQ users for sidecars and workers. It does so only once per broker,
// because the setup takes ten slow invocations of rabbitmqctl.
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

// setUpCouchDB creates CouchDB users for the world's sidecars and workers, grants them access to
// the world's database, and installs the validation function in that database.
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

// setUp runs deploy/SERVER/setup.sh, which creates the user named sidecar and, unless worker is
// empty, the user named worker.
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

// withUser returns the server's URL with the credentials of the given test user. If user is empty,
// the URL keeps its own credentials.
func withUser(server url.URL, user string) *url.URL {
	if user != "" {
		server.User = url.UserPassword(user, userPassword)
	}
	return &server
}

// WorkerCouch returns CouchDB's URL with the credentials that workers use.
func (w *World) WorkerCouch() *url.URL { return withUser(*w.Couch, w.users.workerCouch) }

// WorkerAMQP returns RabbitMQ's URL with the credentials that workers use.
func (w *World) WorkerAMQP() *url.URL { return withUser(*w.AMQP, w.users.workerAMQP) }

// applyTo rewrites the CouchDB and RabbitMQ URLs in settings, in place, to use the sidecar's
// credentials.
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
