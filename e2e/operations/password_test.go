package operations

import (
	"encoding/json"
	"net/http"
	"net/url"
	"os/exec"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// withLogin returns a server's address with another user.
func withLogin(server url.URL, user, password string) string {
	server.User = url.UserPassword(user, password)
	return server.String()
}

// newCouchUser creates a member of the world's database with the password "old". The result changes the password.
func newCouchUser(w *harness.World) (setPassword func(string)) {
	accounts, path, rev := harness.World{T: w.T, Couch: w.Couch, DB: "_users"}, "/org.couchdb.user:"+w.DB, ""
	setPassword = func(password string) {
		body, err := json.Marshal(map[string]any{"name": w.DB, "password": password, "roles": []string{}, "type": "user"})
		require.NoError(w.T, err)
		rev = "?rev=" + accounts.Direct(http.MethodPut, path+rev, string(body), http.StatusCreated).JSON()["rev"].(string)
		leasetest.Eventually(w.T, "CouchDB takes the password", func() bool {
			res, err := http.Head(withLogin(*w.Couch.JoinPath("_session"), w.DB, password))
			return err == nil && res.Body.Close() == nil && res.StatusCode < http.StatusBadRequest
		})
	}
	setPassword("old")
	w.T.Cleanup(func() { accounts.Direct(http.MethodDelete, path+rev, "", http.StatusOK) })
	w.Direct(http.MethodPut, "/_security", `{"members":{"names":["`+w.DB+`"]}}`, http.StatusOK)
	return setPassword
}

// oneJob starts a sidecar whose worker has the first of two jobs of the target x.
func oneJob(w *harness.World, settings ...string) *harness.FaultFixture {
	w.WithJobs()
	l := &harness.FaultFixture{Sidecar: w.Start("plain", append(settings, "FENCERIDER_REGISTRY_URL="+w.Couch.String(), "FENCERIDER_TTL_DEFAULT=2m")...)}
	l.WaitReady()
	harness.PublishJobs(w, w.Queue+"-jobs", "x", "x")
	l.Channel, l.Jobs = harness.StartConsumer(l.Sidecar, w.Queue+"-jobs", 1)
	l.First = harness.ExpectNextJob(w, l.Jobs, 0)
	return l
}

// doctorSeesTheRefusal runs doctor with settings that the server accepts, beside a sidecar whose login it refuses.
func doctorSeesTheRefusal(s *harness.Sidecar, server string) {
	awaitFinding(s.World, []string{"FENCERIDER_SOCKET_DIR=" + s.Dir + "/s"}, "running sidecar: "+server, "failed", "password")
}

func TestChangedPasswordOfCouchDBLosesNoJob(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	setPassword := newCouchUser(w)
	l := oneJob(w, "FENCERIDER_COUCH_LOGIN=sidecar", "FENCERIDER_COUCHDB_URL="+withLogin(*w.Couch, w.DB, "old"))

	setPassword("new")
	doctorSeesTheRefusal(l.Sidecar, "couchdb")
	require.Equal(t, http.StatusServiceUnavailable, l.PutFields(`"state":"done"`))
	require.NoError(t, l.First.Ack(false))
	harness.WaitForJobStatus(l.Sidecar, "when CouchDB responds again")
	require.Empty(t, l.Jobs, "the job runs while the login is refused")

	setPassword("old")
	again := harness.ExpectNextJob(w, l.Jobs, 0)
	require.Equal(t, http.StatusCreated, l.PutFields(`"state":"done"`))
	require.NoError(t, again.Ack(false))
	harness.ExpectNextJob(w, l.Jobs, 1)
}

func TestDoctorSeesAChangedPasswordOfTheRegistry(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	s := w.Start("plain", "FENCERIDER_REGISTRY_URL="+withLogin(*w.Couch, w.DB, "wrong"))

	awaitFinding(w, []string{"FENCERIDER_SOCKET_DIR=" + s.Dir + "/s"}, "running sidecar: registry", "failed", "invalid_credential")
}

func TestWorkerGetsTheRefusalOfItsOwnPassword(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	newCouchUser(w)
	l := oneJob(w)

	res, err := http.Post(withLogin(url.URL{Scheme: "http", Host: l.Couch, Path: w.DB}, w.DB, "wrong"), "application/json", strings.NewReader(`{"target":"x"}`))
	require.NoError(t, err)
	require.NoError(t, res.Body.Close())
	assert.Equal(t, http.StatusUnauthorized, res.StatusCode)

	require.NoError(t, l.First.Ack(false))
	harness.ExpectNextJob(w, l.Jobs, 1)
}

func TestChangedPasswordOfRabbitMQRepeatsNoJob(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	ctl := func(args ...string) {
		harness.MustRun(t, exec.Command("deploy/services.sh", append([]string{"ctl", leasetest.Service(t, "FENCERIDER_TEST_SERVICES_DIR")}, args...)...))
	}
	ctl("add_user", w.DB, "old")
	t.Cleanup(func() { ctl("delete_user", w.DB) })
	ctl("set_permissions", w.DB, ".*", ".*", ".*")
	l := oneJob(w, "FENCERIDER_AMQP_LOGIN=sidecar", "FENCERIDER_AMQP_URL="+withLogin(*w.AMQP, w.DB, "old"))

	ctl("change_password", w.DB, "new")
	doctorSeesTheRefusal(l.Sidecar, "rabbitmq")
	_, err := amqp091.Dial("amqp://" + l.AMQP)
	require.ErrorContains(t, err, "upstream_unavailable: the broker refused the sidecar's credentials")

	require.NoError(t, l.First.Ack(false))
	harness.ExpectNextJob(w, l.Jobs, 1)
}

func TestChangedPasswordOfValkeyLosesNoJob(t *testing.T) {
	t.Parallel()
	store := harness.NewStore(t)
	w := store.World()
	store.Do("ACL", "SETUSER", "sidecar", "on", ">old", "~*", "&*", "+@all")
	l := oneJob(w, "FENCERIDER_VALKEY_URL="+withLogin(*store.URL(), "sidecar", "old"), "FENCERIDER_WRITE_TIMEOUT=1s")

	// Valkey checks a password only for a new connection.
	store.Do("ACL", "SETUSER", "sidecar", "resetpass", ">new")
	store.Do("CLIENT", "KILL", "USER", "sidecar")
	doctorSeesTheRefusal(l.Sidecar, "lease_store")
	require.Equal(t, http.StatusServiceUnavailable, l.PutFields(`"state":"done"`))
	require.NoError(t, l.First.Ack(false))

	store.Do("ACL", "SETUSER", "sidecar", ">old")
	harness.ExpectNextJob(w, l.Jobs, 0)
	assert.Equal(t, http.StatusCreated, l.PutFields(`"state":"done"`))
}
