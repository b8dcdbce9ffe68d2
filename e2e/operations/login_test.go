package operations

import (
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

// TestSidecarLogsInForItsWorkers gives workers a password that only the sidecar accepts. CouchDB
// and RabbitMQ must refuse it.
func TestSidecarLogsInForItsWorkers(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	file := filepath.Join(t.TempDir(), "password")
	require.NoError(t, os.WriteFile(file, []byte("of the worker\n"), 0o600))
	s := w.StartWithLease("guarded", "target", "FENCERIDER_COUCH_LOGIN=sidecar", "FENCERIDER_AMQP_LOGIN=sidecar", "FENCERIDER_WORKER_PASSWORD_FILE="+file)

	couch := func(base, method, path, user, password, body string) harness.Response {
		t.Helper()
		r, err := http.NewRequest(method, base+path, strings.NewReader(body))
		require.NoError(t, err)
		r.Header.Set("Content-Type", "application/json")
		// The sidecar must not pass on a worker's session cookie.
		r.Header.Set("Cookie", "AuthSession=stale")
		if user != "" {
			r.SetBasicAuth(user, password)
		}
		a, err := w.Send(r)
		require.NoError(t, err)
		return a
	}
	direct := *w.Couch
	direct.User = nil
	doc, own := "/"+w.DB+"/doc", "http://"+s.Couch
	if a := couch(strings.TrimSuffix(direct.String(), "/"), http.MethodPut, doc, "any", "of the worker", `{}`); a.Code < http.StatusBadRequest {
		t.Fatalf("the worker gets in without its sidecar: %d %s", a.Code, a.Body)
	}
	for _, wrong := range []string{"", "of the worker ", "other"} {
		if a := couch(own, http.MethodPut, doc, "any", wrong, `{}`); a.Code != http.StatusUnauthorized || a.Header.Get("WWW-Authenticate") == "" {
			t.Errorf("password %q: %d %s", wrong, a.Code, a.Body)
		}
		if a := couch(own, http.MethodGet, doc, "any", wrong, ""); a.Code != http.StatusUnauthorized {
			t.Errorf("reading with password %q: %d", wrong, a.Code)
		}
	}
	if a := couch(own, http.MethodPut, doc, "", "", `{}`); a.Code != http.StatusUnauthorized {
		t.Errorf("without a password: %d", a.Code)
	}
	if a := couch(own, http.MethodPut, doc, "any", "of the worker", `{"x":1}`); a.Code != http.StatusCreated {
		t.Errorf("with it: %d %s", a.Code, a.Body)
	}
	if n := harness.StampToken(w.Direct(http.MethodGet, "/doc", "", http.StatusOK)); n != 1 {
		t.Errorf("stored under token %d", n)
	}
	a := couch(own, http.MethodPost, "/_session", "any", "of the worker", `{"name":"any","password":"of the worker"}`)
	if a.Code != http.StatusOK || !strings.Contains(a.Body, `"ok":true`) || a.Header.Get("Set-Cookie") != "" {
		t.Errorf("a login for a cookie: %d %s", a.Code, a.Body)
	}

	dial := func(addr, password string, sasl ...amqp091.Authentication) (*amqp091.Connection, error) {
		u := &url.URL{Scheme: "amqp", Host: addr, Path: "/", User: url.UserPassword("any", password)}
		conn, err := amqp091.DialConfig(u.String(), amqp091.Config{SASL: sasl})
		if err == nil {
			t.Cleanup(func() { _ = conn.Close() })
		}
		return conn, err
	}
	if _, err := dial(w.AMQP.Host, "of the worker"); err == nil {
		t.Fatal("the worker gets in without its sidecar")
	}
	for _, wrong := range []string{"", "other"} {
		if _, err := dial(s.AMQP, wrong); err == nil || !strings.Contains(err.Error(), "username or password not allowed") && !strings.Contains(err.Error(), "ACCESS_REFUSED") {
			t.Errorf("password %q: %v", wrong, err)
		}
	}
	if _, err := dial(s.AMQP, "", &amqp091.ExternalAuth{}); err == nil {
		t.Error("a login that shows no password is let in")
	}
	for name, sasl := range map[string]amqp091.Authentication{
		"PLAIN": &amqp091.PlainAuth{Username: "any", Password: "of the worker"}, "AMQPLAIN": &amqp091.AMQPlainAuth{Username: "any", Password: "of the worker"},
	} {
		conn, err := dial(s.AMQP, "", sasl)
		if err != nil {
			t.Errorf("%s: the login fails: %v", name, err)
			continue
		}
		assert.NoError(t, conn.UpdateSecret("another", "rotation"), "%s: a new secret", name)
		w.WorkerOn(conn).MustPublish("by " + name)
	}
	if ms := w.DrainQueue(); assert.Len(t, ms, 2, harness.Bodies(ms)) {
		assert.Equal(t, int64(1), harness.Token(ms[0]), harness.Bodies(ms))
	}
	if strings.Contains(s.Logs(), "of the worker") {
		t.Error("the log shows the password")
	}
	s.Stop()
}

// TestWorkerOfExecNeedsNoPassword runs a worker without any password under `fencerider exec`.
func TestWorkerOfExecNeedsNoPassword(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	for name, more := range map[string][]string{"open": nil, "shown": {"FENCERIDER_WORKER_PASSWORD=p w"}} {
		t.Run(name, func(t *testing.T) {
			script := `curl -s -o /dev/null -w "write %{http_code}\n" -X PUT -H "Content-Type: application/json" -d '{}' "${COUCHDB_URL}` + w.DB + `/` + name + `"; env | grep -c "` + w.Couch.User.String() + `"; echo end`
			s, out := w.StartExec(name, script, nil, append(more, "FENCERIDER_COUCH_LOGIN=sidecar", "FENCERIDER_AMQP_LOGIN=sidecar")...)
			if n := s.WaitExitCode(); n != 0 || !strings.Contains(out.String(), "write 201\n0\nend\n") {
				t.Errorf("status %d\n%s", n, out)
			}
		})
	}
}

// TestWorkerCannotReadItsSidecarsSecrets runs worker and sidecar as the same user, who is not root.
// The worker must not be able to read the sidecar's memory and environment.
func TestWorkerCannotReadItsSidecarsSecrets(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	const nobody = 65534
	script := `cat /proc/self/environ > /dev/null && echo own; for f in environ mem maps; do head -c 1 /proc/$PPID/$f > /dev/null 2>&1 && echo "read $f"; done; echo end`
	out := &harness.Output{}
	s := w.Prepare("guarded", out, []string{"exec", "--", "bash", "-c", script}, "FENCERIDER_LEASE_TARGET_ID=target")
	for _, dir := range []string{s.Dir, s.FailpointDir} {
		require.NoError(t, os.Chown(dir, nobody, nobody))
	}
	if err := os.Chmod(filepath.Dir(s.Cmd.Path), 0o711); err != nil { //nolint:gosec // others run what is in it
		t.Fatal(err)
	}
	s.Cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: nobody, Gid: nobody}}
	s.Launch()
	if n := s.WaitExitCode(); n != 0 || out.String() != "own\nend\n" {
		t.Errorf("status %d\n%s", n, out)
	}
}
