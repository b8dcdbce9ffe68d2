package harness

import (
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// RecommendedUsers are the addresses of the servers with the users that the shipped scripts create.
type RecommendedUsers struct {
	SidecarCouch, WorkerCouch *url.URL
	SidecarAMQP, WorkerAMQP   *url.URL
}

// Recommend runs the shipped set-up scripts for the world's database and queue. The world gets a new
// namespace, whose registry the sidecar's user can write. PouchDB Server has no users, so there the
// administrator's login stays.
func (w *World) Recommend() RecommendedUsers {
	w.T.Helper()
	dir := w.T.TempDir()
	sidecar, worker, registry := w.DB+"-sidecar", w.DB+"-worker", w.DB+"-registry"
	password, netrc := filepath.Join(dir, "password"), filepath.Join(dir, "netrc")
	MustWrite(w.T, password, w.Queue)
	script := func(env []string, path string, args ...string) {
		cmd := exec.Command(path, args...)
		cmd.Env = append(append(os.Environ(), env...), "SIDECAR_USER="+sidecar, "WORKER_USER="+worker, "SIDECAR_PASSWORD_FILE="+password, "WORKER_PASSWORD_FILE="+password)
		if out, err := cmd.CombinedOutput(); err != nil {
			w.T.Fatalf("%s: %v\n%s", path, err, out)
		}
	}
	as := func(server *url.URL, user string) *url.URL {
		u := *server
		u.User = url.UserPassword(user, w.Queue)
		return &u
	}
	users := RecommendedUsers{w.Couch, w.Couch, as(w.AMQP, sidecar), as(w.AMQP, worker)}
	control := "RABBITMQCTL=deploy/services.sh ctl " + Service(w.T, "FENCERIDER_TEST_SERVICES_DIR").Path
	script([]string{control, "CONFIGURE=" + w.Queue}, "deploy/rabbitmq/setup.sh", `amq\.default|`+w.Queue, w.Queue)
	if os.Getenv("FENCERIDER_TEST_COUCHDB_KIND") != "pouchdb" {
		secret, _ := w.Couch.User.Password()
		MustWrite(w.T, netrc, fmt.Sprintf("machine %s login %s password %s\n", w.Couch.Hostname(), w.Couch.User.Username(), secret))
		script([]string{"COUCHDB_URL=" + strings.TrimSuffix(w.Bare(), "/"), "COUCHDB_NETRC=" + netrc, "REGISTRY_DATABASE=" + registry}, "deploy/couchdb/setup.sh", w.DB)
		users.SidecarCouch, users.WorkerCouch = as(w.Couch, sidecar), as(w.Couch, worker)
		w.T.Cleanup(func() {
			accounts := World{T: w.T, Couch: w.Couch, DB: "_users"}
			for _, name := range []string{sidecar, worker} {
				path := "/org.couchdb.user:" + name
				accounts.Direct(http.MethodDelete, fmt.Sprint(path, "?rev=", accounts.Direct(http.MethodGet, path, "", http.StatusOK).JSON()["_rev"]), "", http.StatusOK)
			}
		})
	}
	w.Namespace += "-r"
	w.Settings = append(w.Settings, "FENCERIDER_REGISTRY_DATABASE="+registry)
	w.init()
	w.T.Cleanup(func() { w.Direct(http.MethodDelete, "-registry", "", http.StatusOK) })
	return users
}
