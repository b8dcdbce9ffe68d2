package operations

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

// workersFile writes a workers file and returns the setting that names it.
func workersFile(t *testing.T, lines ...string) string {
	t.Helper()
	name := filepath.Join(t.TempDir(), "workers.yaml")
	text := "version: 1\nworkers:\n"
	for _, l := range lines {
		text += "  - {" + l + "}\n"
	}
	require.NoError(t, os.WriteFile(name, []byte(text), 0o600))
	return "FENCERIDER_WORKERS_FILE=" + name
}

// requestWithToken sends a request with a worker's token as the password.
func requestWithToken(s *harness.Sidecar, t *testing.T, token, method, path, body string) harness.Response {
	t.Helper()
	r, err := http.NewRequest(method, "http://"+s.Couch+"/"+s.World.DB+path, strings.NewReader(body))
	require.NoError(t, err)
	if token != "" {
		r.SetBasicAuth("worker", token)
	}
	r.Header.Set("Content-Type", "application/json")
	a, err := s.World.Send(r)
	require.NoError(t, err)
	return a
}

func TestWorkersOfOneSidecarHaveTheirOwnLeases(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	token := map[string]string{"a": "token-of-a-0123456789", "b": "token-of-b-0123456789"}
	var lines []string
	for _, name := range []string{"a", "b"} {
		sum := sha256.Sum256([]byte(token[name]))
		lines = append(lines, fmt.Sprintf("name: %s, token_sha256: %s, leases: [{target_id: %q}]", name, hex.EncodeToString(sum[:]), name+"*"))
	}
	file := workersFile(t, lines...)
	if n, out := harness.ExitCode(w.Command([]string{file, "FENCERIDER_SOCKET_DIR=" + t.TempDir()}, "run")); n != 2 || !strings.Contains(out, "COUCH_LOGIN=sidecar") {
		t.Errorf("tokens that nobody can show: %d %s", n, out)
	}
	s := w.Start("guarded", file, "FENCERIDER_COUCH_LOGIN=sidecar", "FENCERIDER_AMQP_LOGIN=sidecar")
	s.WaitReady()
	leases := map[string]string{}
	for _, target := range []string{"a1", "b1", "b2"} {
		leases[target] = s.MustAcquire(`{"target_id":"` + target + `","ttl_ms":60000}`)
	}
	// Without a policy, a worker's writes use its only lease. Worker b has two leases and must name
	// one.
	r := requestWithToken(s, t, token["a"], "PUT", "/one", `{}`)
	assert.Equal(t, 201, r.Code, "%+v", r)
	assert.Equal(t, uint64(1), w.DocumentToken("one"), "%+v", r)
	r = requestWithToken(s, t, token["b"], "PUT", "/two", `{}`)
	assert.Equal(t, 403, r.Code, "%+v", r)
	assert.Contains(t, r.Body, "policy_denied", "%+v", r)
	for _, tc := range []struct {
		token, lease string
		want         int
	}{
		{token["b"], leases["b2"], 201}, {token["a"], leases["b1"], 403}, {token["b"], leases["a1"], 403}, {"", leases["a1"], 401}, {"token-of-nobody-0123", leases["a1"], 401},
	} {
		r, err := http.NewRequest(http.MethodPut, "http://"+s.Couch+"/"+w.DB+"/by-"+strconv.Itoa(tc.want)+tc.lease, strings.NewReader(`{}`))
		require.NoError(t, err)
		if tc.token != "" {
			r.SetBasicAuth("anything", tc.token)
		}
		r.Header.Set("Fencerider-Lease", tc.lease)
		if a, err := w.Send(r); assert.NoError(t, err, "%+v", tc) {
			assert.Equal(t, tc.want, a.Code, "%+v: %+v", tc, a)
		}
	}
	dial := func(token string) (*amqp091.Channel, error) {
		c, err := amqp091.Dial((&url.URL{Scheme: "amqp", User: url.UserPassword("w", token), Host: s.AMQP, Path: "/"}).String())
		if err != nil {
			return nil, err
		}
		t.Cleanup(func() { _ = c.Close() })
		ch, err := c.Channel()
		if err == nil {
			err = ch.Confirm(false)
		}
		return ch, err
	}
	if _, err := dial("token-of-nobody-0123"); err == nil {
		t.Error("a stranger got a connection")
	}
	for lease, want := range map[string]bool{leases["a1"]: true, leases["b1"]: false} {
		ch, err := dial(token["a"])
		require.NoError(t, err)
		d, err := ch.PublishWithDeferredConfirmWithContext(context.Background(), "", w.Queue, false, false, amqp091.Publishing{Body: []byte(lease), Headers: amqp091.Table{"x-fencerider-lease": lease}})
		require.NoError(t, err)
		if got := d.Wait(); got != want {
			t.Errorf("a message under %s was confirmed: %v", lease, got)
		}
	}
	if ms := w.DrainQueue(); assert.Len(t, ms, 1, harness.Bodies(ms)) {
		assert.Equal(t, leases["a1"], string(ms[0].Body), harness.Bodies(ms))
	}
	for _, c := range w.Changes() {
		if strings.HasPrefix(c.ID, "by-4") {
			t.Errorf("%s is there", c.ID)
		}
	}
	s.Stop()
}

// TestWorkersAreKnownByTheirUsers runs one worker as another user and one as the sidecar's user.
func TestWorkersAreKnownByTheirUsers(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	const other = 54321
	s := w.Start("guarded", workersFile(t,
		fmt.Sprintf("name: mine, uid: %d, leases: [{target_id: mine}]", os.Getuid()),
		fmt.Sprintf("name: other, uid: %d, leases: [{target_id: other}]", other),
	), "FENCERIDER_SOCKET_MODE=0666")
	s.WaitReady()
	for _, dir := range []string{s.Dir, filepath.Join(s.Dir, "s")} {
		if err := os.Chmod(dir, 0o755); err != nil { //nolint:gosec // another user must reach the sockets
			t.Fatal(err)
		}
	}
	mine := s.MustAcquire(`{"target_id":"mine","ttl_ms":60000}`)
	// as runs a shell script as a user.
	as := func(uid uint32, script string) string {
		t.Helper()
		cmd := exec.Command("sh", "-c", script)
		cmd.Dir = "/"
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uid, Gid: uid}}
		out, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s: %s", script, out)
		return string(out)
	}
	socket := "curl -s --unix-socket " + filepath.Join(s.Dir, "s", "control.sock") + " http://x"
	put := func(id string) string {
		return fmt.Sprintf(`curl -s -o /dev/null -w '%%{http_code} %%header{fencerider-code}' -X PUT -H 'Authorization: %s' -H 'Content-Type: application/json' -d '{}' http://%s/%s/%s`, w.BasicAuthHeader(), s.Couch, w.DB, id)
	}
	if got := as(other, put("early")); got != "403 lease_lost" {
		t.Errorf("without a lease of its own: %s", got)
	}
	events := exec.Command("sh", "-c", "exec nc -U "+filepath.Join(s.Dir, "s", "events.sock"))
	events.Dir, events.SysProcAttr = "/", &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: other, Gid: other}}
	said := &harness.Output{}
	events.Stdout = said
	hold, err := events.StdinPipe()
	require.NoError(t, err)
	require.NoError(t, events.Start())
	t.Cleanup(func() { _ = events.Process.Kill(); _ = events.Wait() })
	s.WaitForOutput(said, "snapshot")
	fmt.Fprintf(hold, "{\"bind\":%q}\n", mine)
	s.WaitForOutput(said, `"refused"`)

	var got struct {
		Code  string
		Lease struct {
			ID string `json:"lease_id"`
		}
	}
	for body, want := range map[string]string{`{"target_id":"mine"}`: "access_denied", `{"target_id":"other","ttl_ms":60000}`: "lease_acquired"} {
		out := as(other, socket+"/v1/leases/acquire -d '"+body+"'")
		if err := json.Unmarshal([]byte(out), &got); assert.NoError(t, err, "%s: %s", body, out) {
			assert.Equal(t, want, got.Code, "%s: %s", body, out)
		}
		if want == "lease_acquired" {
			s.WaitForOutput(said, got.Lease.ID)
		}
	}
	for path, want := range map[string]string{
		"/v1/leases/release -d '{\"lease_id\":\"" + mine + "\"}'": "lease_lost", "/v1/leases/renew -d '{\"lease_id\":\"" + mine + "\"}'": "lease_lost",
		"/v1/leases/inspect -d '{\"lease_id\":\"" + mine + "\"}'": "lease_not_found", "/v1/status": "access_denied", "/passive -X POST": "access_denied", "/quitquitquit -X POST": "access_denied",
	} {
		assert.Contains(t, as(other, socket+path), `"`+want+`"`, path)
	}
	if got := as(other, put("theirs")); !strings.HasPrefix(got, "201") {
		t.Errorf("the user's own write is answered %s", got)
	}
	if got := as(uint32(os.Getuid()), put("ours")); !strings.HasPrefix(got, "201") { //nolint:gosec // a user
		t.Errorf("the user's own write is answered %s", got)
	}
	if got := as(12345, put("strangers")); got != "403 access_denied" {
		t.Errorf("a stranger: %s", got)
	}
	if w.Inspect(mine).TargetID != "mine" || w.Inspect(mine).State != "active" || strings.Contains(said.String(), `"target_id":"mine"`) {
		t.Errorf("another's lease was touched or told of: %s", said)
	}
	for id, want := range map[string]string{"theirs": "other", "ours": "mine"} {
		lease, _ := w.Get(id)["fence"].(map[string]any)
		lid, _ := lease["lease_id"].(string)
		if w.Inspect(lid).TargetID != want {
			t.Errorf("%s was written under %s", id, w.Inspect(lid).TargetID)
		}
	}
	s.Stop()
}

// TestWorkerContinuesWhenAnotherWorkersLeaseIsLost revokes the lease of one of two workers. The consumers of
// the other worker must stay open.
func TestWorkerContinuesWhenAnotherWorkersLeaseIsLost(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	var lines []string
	for _, name := range []string{"a", "b"} {
		sum := sha256.Sum256([]byte("token-of-" + name + "-0123456789"))
		lines = append(lines, fmt.Sprintf("name: %s, token_sha256: %s, leases: [{target_id: %s}]", name, hex.EncodeToString(sum[:]), name))
	}
	s := w.Start("guarded", workersFile(t, lines...), "FENCERIDER_COUCH_LOGIN=sidecar", "FENCERIDER_AMQP_LOGIN=sidecar", "FENCERIDER_LEASE_ON_LOSS_CONSUMERS=stop")
	s.WaitReady()
	closed := map[string]chan *amqp091.Error{}
	jobs := map[string]<-chan amqp091.Delivery{}
	for _, name := range []string{"a", "b"} {
		s.MustAcquire(`{"target_id":"` + name + `","ttl_ms":60000}`)
		c, err := amqp091.Dial((&url.URL{Scheme: "amqp", User: url.UserPassword("w", "token-of-"+name+"-0123456789"), Host: s.AMQP, Path: "/"}).String())
		require.NoError(t, err)
		t.Cleanup(func() { _ = c.Close() })
		ch, err := c.Channel()
		require.NoError(t, err)
		closed[name] = ch.NotifyClose(make(chan *amqp091.Error, 1))
		jobs[name], err = ch.Consume(w.Queue, "", true, false, false, false, nil)
		require.NoError(t, err)
	}
	w.InvalidateLease(harness.Identity(t, "a"), "revoked")
	if e := <-closed["a"]; assert.NotNil(t, e) {
		assert.Contains(t, e.Reason, "lease_lost", "%v", e)
	}
	require.NoError(t, w.Channel.PublishWithContext(t.Context(), "", w.Queue, false, false, amqp091.Publishing{Body: []byte("job")}))
	select {
	case d := <-jobs["b"]:
		assert.Equal(t, "job", string(d.Body))
	case e := <-closed["b"]:
		t.Errorf("the other worker lost its channel: %v", e)
	}
	s.Stop()
}

// TestObserveModeLetsUnknownWorkersPassAndReportsThem sends writes of a worker that is not in the workers
// file. In observe mode they pass, and the metrics count them.
func TestObserveModeLetsUnknownWorkersPassAndReportsThem(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	s := w.Start("guarded", workersFile(t, "name: other, uid: 54321, leases: [{target_id: other}]"), "FENCERIDER_MODE=observe")
	s.WaitReady()
	if r, err := s.Put("one", `{"n":1}`); assert.NoError(t, err) {
		assert.Equal(t, http.StatusCreated, r.Code, "%+v", r)
	}
	s.Worker().MustPublish("message")
	for _, adapter := range []string{"couch", "rabbit"} {
		if n := observed(s, t, adapter)["access_denied"]; n != 1 {
			t.Errorf("%s: told of %v strangers", adapter, n)
		}
	}
	s.Stop()
}
