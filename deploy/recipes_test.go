package deploy

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// secretFile writes a secret into a file that only its owner can read.
func secretFile(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "secret")
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

// isolatedCopy returns a script in a copy of its folder alone, as on a server's own host. No source or binary is beside that copy.
func isolatedCopy(t *testing.T, script string) string {
	t.Helper()
	dir := t.TempDir()
	require.NoError(t, exec.Command("cp", "-R", filepath.Dir(script), dir).Run())
	return filepath.Join(dir, script)
}

// runScript runs a script with more variables in its environment. The script must not print a password.
func runScript(t *testing.T, env []string, script string, args ...string) error {
	t.Helper()
	cmd := exec.Command(script, args...)
	cmd.Env = append(os.Environ(), env...)
	out, err := cmd.CombinedOutput()
	if bytes.Contains(out, []byte("hunter2")) {
		t.Errorf("%s shows a password: %s", script, out)
	}
	if err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	return nil
}

// couchServer sends requests to CouchDB, as its administrator or as another user.
type couchServer struct {
	t *testing.T
	u *url.URL
}

// do sends a request and reads the answer.
func (s couchServer) do(user *url.Userinfo, method, path string, body any) (int, map[string]any) {
	s.t.Helper()
	var raw []byte
	if body != nil {
		var err error
		raw, err = json.Marshal(body)
		require.NoError(s.t, err)
	}
	at := *s.u
	at.User = nil
	r, err := http.NewRequestWithContext(context.WithoutCancel(s.t.Context()), method, strings.TrimSuffix(at.String(), "/")+path, bytes.NewReader(raw))
	require.NoError(s.t, err)
	r.Header.Set("Content-Type", "application/json")
	if user != nil {
		password, _ := user.Password()
		r.SetBasicAuth(user.Username(), password)
	}
	res, err := http.DefaultClient.Do(r)
	require.NoError(s.t, err)
	defer res.Body.Close()
	var m map[string]any
	err = json.NewDecoder(res.Body).Decode(&m)
	if err != nil {
		require.Equal(s.t, http.MethodHead, method, "%s %v", path, err)
	}
	return res.StatusCode, m
}

// admin sends a request as the administrator.
func (s couchServer) admin(method, path string, body any) (int, map[string]any) {
	s.t.Helper()
	return s.do(s.u.User, method, path, body)
}

func TestCouchDBSetup(t *testing.T) {
	u := leasetest.ServiceURL(t, "FENCERIDER_TEST_COUCHDB_URL")
	s := couchServer{t, u}
	id := strings.ReplaceAll(strings.ToLower(leaseclient.NewID("t")), "_", "-")
	sidecar, worker, registry, db := id+"-sidecar", id+"-worker", id+"-registry", id+"-db"
	password, _ := u.User.Password()
	bare := *u
	bare.User = nil
	env := []string{
		"COUCHDB_URL=" + strings.TrimSuffix(bare.String(), "/"), "REGISTRY_DATABASE=" + registry, "SIDECAR_USER=" + sidecar, "WORKER_USER=" + worker,
		"COUCHDB_NETRC=" + secretFile(t, fmt.Sprintf("machine %s login %s password %s\n", u.Hostname(), u.User.Username(), password)),
		"SIDECAR_PASSWORD_FILE=" + secretFile(t, "hunter2-sidecar\n"), "WORKER_PASSWORD_FILE=" + secretFile(t, "hunter2-worker\n"),
	}
	t.Cleanup(func() {
		for _, name := range []string{registry, db} {
			s.admin(http.MethodDelete, "/"+name, nil)
		}
		for _, name := range []string{sidecar, worker} {
			if code, m := s.admin(http.MethodGet, "/_users/org.couchdb.user:"+name, nil); code == http.StatusOK {
				s.admin(http.MethodDelete, fmt.Sprintf("/_users/org.couchdb.user:%s?rev=%s", name, m["_rev"]), nil)
			}
		}
	})
	// The second run finds all users and databases of the first.
	for range 2 {
		require.NoError(t, runScript(t, env, "couchdb/setup.sh", db))
	}

	for name, role := range map[string]string{sidecar: "fencerider", worker: "fencerider-worker"} {
		code, m := s.admin(http.MethodGet, "/_users/org.couchdb.user:"+name, nil)
		if code != http.StatusOK || fmt.Sprint(m["roles"]) != "["+role+"]" || m["password"] != nil || m["derived_key"] == nil {
			t.Errorf("user %s: %d %v", name, code, m)
		}
	}
	for name, roles := range map[string]string{registry: "[_admin fencerider]", db: "[_admin fencerider fencerider-worker fencerider-reader]"} {
		code, m := s.admin(http.MethodGet, "/"+name+"/_security", nil)
		members, _ := m["members"].(map[string]any)
		admins, _ := m["admins"].(map[string]any)
		assert.Equal(t, http.StatusOK, code, "%s: %v", name, m)
		assert.Equal(t, roles, fmt.Sprint(members["roles"]), "%s: %v", name, m)
		assert.Equal(t, "[_admin]", fmt.Sprint(admins["roles"]), "%s: %v", name, m)
	}
	if code, m := s.admin(http.MethodGet, "/"+db+"/_design/fencerider-writers", nil); code != http.StatusOK || !strings.HasPrefix(fmt.Sprint(m["_rev"]), "1-") {
		t.Errorf("the second run has changed the validation function: %d %v", code, m)
	}
	// The administrator may write, too.
	if code, m := s.admin(http.MethodPut, "/"+db+"/doc", map[string]any{}); code != http.StatusCreated {
		t.Errorf("administrator: %d %v", code, m)
	}

	// The script has no user for some roles. So the test calls the function with roles that the document names.
	plain := id + "-plain"
	t.Cleanup(func() { s.admin(http.MethodDelete, "/"+plain, nil) })
	code, m := s.admin(http.MethodPut, "/"+plain, nil)
	require.Equal(t, http.StatusCreated, code, "%v", m)
	_, m = s.admin(http.MethodGet, "/"+db+"/_design/fencerider-writers", nil)
	code, m = s.admin(http.MethodPut, "/"+plain+"/_design/asks", map[string]any{
		"language": "javascript", "validate_doc_update": fmt.Sprintf("function (doc, stored, user) { (%s)(doc, stored, {name: 'x', roles: doc.roles || ['_admin']}); }", m["validate_doc_update"]),
	})
	require.Equal(t, http.StatusCreated, code, "%v", m)
	for role, want := range map[string]int{"fencerider": 201, "fencerider-worker": 201, "_admin": 201, "fencerider-reader": 403, "other": 403} {
		code, m := s.admin(http.MethodPut, "/"+plain+"/as-"+role, map[string]any{"roles": []string{role}})
		assert.Equal(t, want, code, "%s: %v", role, m)
	}

	for path, want := range map[string][2]int{"/" + db + "/by-": {201, 201}, "/" + registry + "/by-": {201, 403}} {
		for i, user := range []*url.Userinfo{url.UserPassword(sidecar, "hunter2-sidecar"), url.UserPassword(worker, "hunter2-worker")} {
			if code, m := s.do(user, http.MethodPut, path+user.Username(), map[string]any{}); code != want[i] {
				t.Errorf("%s at %s: %d %v", user.Username(), path, code, m)
			}
		}
	}

	checkSetupAdds(s, env, id)

	for name, bad := range map[string][]string{"an empty name": {""}, "a name that needs escapes": {"a/b"}} {
		if err := runScript(t, env, "couchdb/setup.sh", bad...); err == nil {
			t.Errorf("%s: no error", name)
		}
	}
	withQuote := append(env, "SIDECAR_PASSWORD_FILE="+secretFile(t, "hunter2-new"), "WORKER_PASSWORD_FILE="+secretFile(t, `hunter2"`))
	refusal := runScript(t, withQuote, "couchdb/setup.sh", db)
	require.ErrorContains(t, refusal, "quote")
	assert.NotContains(t, refusal.Error(), "replaced the password")
}

// checkSetupAdds runs the script on a user and databases that are in use.
func checkSetupAdds(s couchServer, env []string, id string) {
	t := s.t
	type object = map[string]any
	web, closed, open := id+"-web", id+"-closed", id+"-open"
	account, login := "/_users/org.couchdb.user:"+web, url.UserPassword(web, "hunter2-worker")
	const odd = `a "],{ \ ü`
	t.Cleanup(func() {
		_, user := s.admin(http.MethodGet, account, nil)
		for _, path := range []string{fmt.Sprint(account, "?rev=", user["_rev"]), "/" + closed, "/" + open} {
			s.admin(http.MethodDelete, path, nil)
		}
	})
	s.admin(http.MethodPut, account, object{
		"name": web, "password": "hunter2-worker", "roles": []string{"shop"}, "type": "user", "note": odd,
	})
	for name, security := range map[string]object{closed: {"members": object{"names": []string{odd, web}}, "note": []int{1, 2}}, open: {}} {
		s.admin(http.MethodPut, "/"+name, nil)
		s.admin(http.MethodPut, "/"+name+"/_security", security)
	}
	// This run creates no worker, so a member of that name is somebody else.
	named := closed + "-named"
	t.Cleanup(func() { s.admin(http.MethodDelete, "/"+named, nil) })
	s.admin(http.MethodPut, "/"+named, nil)
	s.admin(http.MethodPut, "/"+named+"/_security", object{"members": object{"names": []string{web}}})
	cmd := exec.Command(isolatedCopy(t, "couchdb/setup.sh"), closed, open, named)
	cmd.Env = append(append(os.Environ(), env...), "WORKER_PASSWORD_FILE=", "WORKER_USER="+web)
	said, err := cmd.CombinedOutput()
	for _, want := range []string{closed + ": added the roles", `"` + web + `", whose writes`, open + ": stays open to everybody"} {
		if err != nil || !strings.Contains(string(said), want) {
			t.Errorf("the script does not say %q: %v\n%s", want, err, said)
		}
	}
	for database, user := range map[string]*url.Userinfo{closed: login, named: login, open: nil} {
		if code, m := s.do(user, http.MethodPut, "/"+database+"/doc", object{}); code != http.StatusCreated {
			t.Errorf("an earlier user of %s cannot write: %d %v", database, code, m)
		}
	}
	want := fmt.Sprint(object{"members": object{"names": []string{odd, web}, "roles": "[fencerider fencerider-worker]"}, "note": []int{1, 2}})
	if _, got := s.admin(http.MethodGet, "/"+closed+"/_security", nil); fmt.Sprint(got) != want {
		t.Errorf("the database's security is %v, want %v", got, want)
	}
	require.NoError(t, runScript(t, append(env, "WORKER_USER="+web), "couchdb/setup.sh"))
	if code, user := s.admin(http.MethodGet, account, nil); fmt.Sprint(user["roles"]) != "[shop fencerider-worker]" || user["note"] != odd {
		t.Errorf("a user that existed has lost something: %d %v", code, user)
	}
}

func TestRabbitMQSetup(t *testing.T) {
	t.Parallel()
	if !leasetest.SkipsForbidden() {
		leasetest.SkipOrFail(t, "a RabbitMQ of its own")
	}
	// RabbitMQ needs a short path, and that of t.TempDir is long.
	dir, err := os.MkdirTemp("", "broker") //nolint:usetesting // said above
	require.NoError(t, err)
	services := func(command string, more ...string) error {
		return runScript(t, nil, "./services.sh", append([]string{command, dir}, more...)...)
	}
	t.Cleanup(func() {
		assert.NoError(t, services("stop"))
		_ = os.RemoveAll(dir)
	})
	ca := leasetest.NewAuthority(t)
	server, shown := ca.Issue("server"), ca.Issue("sidecar")
	for name, from := range map[string]string{"ca.pem": ca.File, "server.pem": server.CertFile, "server.key": server.KeyFile} {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(read(t, from)), 0o600))
	}
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	addr := ln.Addr().String()
	_ = ln.Close()
	conf := filepath.Join(dir, "given.conf")
	text := strings.NewReplacer("/etc/rabbitmq/", dir+"/", "= 5671", "= "+addr).Replace(read(t, "rabbitmq/client-certificate.conf"))
	require.NoError(t, os.WriteFile(conf, []byte(text), 0o600))
	require.NoError(t, services("broker", conf, ""))

	here, err := os.Getwd()
	require.NoError(t, err)
	env := []string{
		"RABBITMQCTL=" + filepath.Join(here, "services.sh") + " ctl " + dir,
		"SIDECAR_PASSWORD_FILE=" + secretFile(t, "hunter2-sidecar\n"), "WORKER_PASSWORD_FILE=" + secretFile(t, "hunter2-worker\n"),
	}
	const exchanges, queues = "documents", "jobs"
	for _, want := range []string{"user worker: may write ^(documents)$", "user worker: permissions unchanged"} {
		cmd := exec.Command(isolatedCopy(t, "rabbitmq/setup.sh"), exchanges, queues)
		cmd.Env = append(os.Environ(), env...)
		if said, err := cmd.CombinedOutput(); err != nil || !bytes.Contains(said, []byte(want)) || bytes.Contains(said, []byte("hunter2")) {
			t.Fatalf("the script must say %q, and no password: %v\n%s", want, err, said)
		}
	}

	dial := func(user string, certs ...tls.Certificate) (*amqp091.Connection, error) {
		return amqp091.DialTLS("amqps://"+user+"@"+addr+"/", &tls.Config{RootCAs: ca.Pool, Certificates: certs, MinVersion: tls.VersionTLS12})
	}
	// The broker must refuse a user and a password without a client certificate.
	if conn, err := dial("worker:hunter2-worker"); err == nil {
		_ = conn.Close()
		t.Error("the broker takes a connection without a certificate")
	}
	// as runs a function on a channel of a user, and returns the code with which the broker refuses it.
	as := func(user string, do func(ch *amqp091.Channel) error) int {
		t.Helper()
		conn, err := dial(user, shown.Pair)
		require.NoError(t, err, user)
		defer conn.Close()
		ch, err := conn.Channel()
		require.NoError(t, err)
		err = do(ch)
		if e, ok := errors.AsType[*amqp091.Error](err); ok {
			return e.Code
		} else if err != nil {
			t.Fatalf("connect as %s: %v", user, err)
		}
		return 0
	}
	publish := func(exchange, user string) func(*amqp091.Channel) error {
		return func(ch *amqp091.Channel) error {
			closed := ch.NotifyClose(make(chan *amqp091.Error, 1))
			if err := ch.Confirm(false); err != nil {
				return err
			}
			d, err := ch.PublishWithDeferredConfirmWithContext(t.Context(), exchange, "x", false, false, amqp091.Publishing{UserId: user})
			if err != nil {
				return err
			}
			// The end of the channel ends the wait, too.
			if d.Wait() {
				return nil
			}
			return <-closed
		}
	}
	declare := func(ch *amqp091.Channel) error {
		_, err := ch.QueueDeclare("other", true, false, false, false, nil)
		return err
	}
	bindRepublish := func(ch *amqp091.Channel) error {
		if err := ch.ExchangeDeclare("fencerider.republish.jobs", "fanout", true, true, false, false, nil); err != nil {
			return err
		}
		return ch.QueueBind("jobs", "", "fencerider.republish.jobs", false, nil)
	}
	get := func(ch *amqp091.Channel) error {
		_, _, err := ch.Get("jobs", true)
		return err
	}
	require.Zero(t, as("guest:guest", func(ch *amqp091.Channel) error {
		for _, name := range []string{"documents", "documents-2", "fencerider.republish.other"} {
			if err := ch.ExchangeDeclare(name, "fanout", true, false, false, false, nil); err != nil {
				return err
			}
		}
		_, err := ch.QueueDeclare("jobs", true, false, false, false, nil)
		return err
	}))
	const sidecar, worker = "fencerider:hunter2-sidecar", "worker:hunter2-worker"
	for _, tc := range []struct {
		name, user string
		do         func(*amqp091.Channel) error
		want       int
	}{
		{"settlement publishes", sidecar, publish("documents", ""), 0},
		{"and nowhere else", sidecar, publish("documents-2", ""), 403},
		{"and consumes nothing", sidecar, get, 403},
		{"and declares nothing", sidecar, declare, 403},
		{"and speaks for nobody", sidecar, publish("documents", "worker"), 406},
		{"the sidecar binds its republish exchange", sidecar, bindRepublish, 0},
		{"and publishes to it", sidecar, publish("fencerider.republish.jobs", ""), 0},
		{"but not to that of another queue", sidecar, publish("fencerider.republish.other", ""), 403},
		{"the worker publishes", worker, publish("documents", "worker"), 0},
		{"and nowhere else", worker, publish("documents-2", ""), 403},
		{"and consumes", worker, get, 0},
		{"and declares nothing", worker, declare, 403},
	} {
		if got := as(tc.user, tc.do); got != tc.want {
			t.Errorf("%s: %d, want %d", tc.name, got, tc.want)
		}
	}
	// A refused run leaves the sidecar its password.
	withoutFile := append(env, "SIDECAR_PASSWORD_FILE="+secretFile(t, "hunter2-new"), "WORKER_PASSWORD_FILE="+filepath.Join(dir, "missing"))
	require.Error(t, runScript(t, withoutFile, "rabbitmq/setup.sh", exchanges, queues))
	assert.Zero(t, as(sidecar, publish("documents", "")), "the sidecar after a refused run")
	// This run names another exchange. The users keep the first one, and their tags.
	require.NoError(t, services("ctl", "set_user_tags", "fencerider", "monitoring", "other"))
	require.NoError(t, runScript(t, append(env, "IMPERSONATE=true"), "rabbitmq/setup.sh", "documents-2", queues))
	if got := as(worker, publish("documents-2", "")); got != 0 {
		t.Errorf("the worker cannot publish to the exchange that was added: %d", got)
	}
	users, err := exec.Command("./services.sh", "ctl", dir, "list_users").Output()
	if !strings.Contains(string(users), "[monitoring, other, impersonator]") {
		t.Errorf("the sidecar's user has lost tags: %v\n%s", err, users)
	}
	if got := as(sidecar, publish("documents", "worker")); got != 0 {
		t.Errorf("settlement of a message with user-id: %d", got)
	}
	if got := as(worker, publish("documents", "fencerider")); got != 406 {
		t.Errorf("the worker speaks for the sidecar: %d", got)
	}
}
