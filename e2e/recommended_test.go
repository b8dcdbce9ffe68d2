package e2e

import (
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// recommendedUsers are the addresses of the servers with the users that the shipped scripts create.
type recommendedUsers struct {
	sidecarCouch, workerCouch *url.URL
	sidecarAMQP, workerAMQP   *url.URL
}

// recommend runs the shipped set-up scripts for the world's database and queue. The world gets a new
// namespace, whose registry the sidecar's user can write. PouchDB Server has no users, so there the
// administrator's login stays.
func (w *world) recommend() recommendedUsers {
	w.t.Helper()
	dir := w.t.TempDir()
	sidecar, worker, registry := w.db+"-sidecar", w.db+"-worker", w.db+"-registry"
	password, netrc := filepath.Join(dir, "password"), filepath.Join(dir, "netrc")
	mustWrite(w.t, password, w.queue)
	script := func(env []string, path string, args ...string) {
		cmd := exec.Command(path, args...)
		cmd.Env = append(append(os.Environ(), env...), "SIDECAR_USER="+sidecar, "WORKER_USER="+worker, "SIDECAR_PASSWORD_FILE="+password, "WORKER_PASSWORD_FILE="+password)
		if out, err := cmd.CombinedOutput(); err != nil {
			w.t.Fatalf("%s: %v\n%s", path, err, out)
		}
	}
	as := func(server *url.URL, user string) *url.URL {
		u := *server
		u.User = url.UserPassword(user, w.queue)
		return &u
	}
	users := recommendedUsers{w.couch, w.couch, as(w.amqp, sidecar), as(w.amqp, worker)}
	control := "RABBITMQCTL=../deploy/services.sh ctl " + service(w.t, "FENCERIDER_TEST_SERVICES_DIR").Path
	script([]string{control, "CONFIGURE=" + w.queue}, "../deploy/rabbitmq/setup.sh", `amq\.default|`+w.queue, w.queue)
	if os.Getenv("FENCERIDER_TEST_COUCHDB_KIND") != "pouchdb" {
		secret, _ := w.couch.User.Password()
		mustWrite(w.t, netrc, fmt.Sprintf("machine %s login %s password %s\n", w.couch.Hostname(), w.couch.User.Username(), secret))
		script([]string{"COUCHDB_URL=" + strings.TrimSuffix(w.bare(), "/"), "COUCHDB_NETRC=" + netrc, "REGISTRY_DATABASE=" + registry}, "../deploy/couchdb/setup.sh", w.db)
		users.sidecarCouch, users.workerCouch = as(w.couch, sidecar), as(w.couch, worker)
		w.t.Cleanup(func() {
			accounts := world{t: w.t, couch: w.couch, db: "_users"}
			for _, name := range []string{sidecar, worker} {
				path := "/org.couchdb.user:" + name
				accounts.direct(http.MethodDelete, fmt.Sprint(path, "?rev=", accounts.direct(http.MethodGet, path, "", http.StatusOK).json()["_rev"]), "", http.StatusOK)
			}
		})
	}
	w.ns += "-r"
	w.settings = append(w.settings, "FENCERIDER_REGISTRY_DATABASE="+registry)
	w.init()
	w.t.Cleanup(func() { w.direct(http.MethodDelete, "-registry", "", http.StatusOK) })
	return users
}
