package release

import (
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// observed collects lines about a running version, by the file of the recorded interface to which
// they belong.
type observed map[string][]string

// json adds a line for every member of a value, with its type.
func (o observed) json(file, path string, v any) {
	switch v := v.(type) {
	case map[string]any:
		for name, member := range v {
			o.json(file, path+"."+name, member)
		}
	case []any:
		for _, element := range v {
			o.json(file, path+"[]", element)
		}
	case string:
		o.record(file, "%s text", path)
	case float64:
		o.record(file, "%s number", path)
	case bool:
		o.record(file, "%s truth value", path)
	}
}

func (o observed) record(file, format string, args ...any) {
	o[file] = append(o[file], fmt.Sprintf(format, args...))
}

// text adds the members of a JSON text.
func (o observed) text(t *testing.T, file, path, text string) {
	t.Helper()
	var v any
	if err := json.Unmarshal([]byte(text), &v); err != nil {
		t.Fatalf("%s is no JSON: %v\n%s", path, err, text)
	}
	o.json(file, path, v)
}

// file adds the members of a JSON file that the version has written.
func (o observed) file(t *testing.T, name, path string) {
	t.Helper()
	b, err := os.ReadFile(path)
	require.NoError(t, err)
	o.text(t, "stored.txt", name+" file", string(b))
}

// metrics adds the metrics of a sidecar and returns them.
func (o observed) metrics(t *testing.T, s *harness.Sidecar) map[string]*dto.MetricFamily {
	t.Helper()
	res, err := http.Get("http://" + s.Admin + "/metrics")
	require.NoError(t, err)
	defer res.Body.Close()
	parser := expfmt.NewTextParser(model.UTF8Validation)
	families, err := parser.TextToMetricFamilies(res.Body)
	require.NoError(t, err)
	for name, f := range families {
		if !strings.HasPrefix(name, "fencerider_") {
			continue
		}
		o.record("metrics.txt", "%s %s", name, strings.ToLower(f.GetType().String()))
		for _, m := range f.GetMetric() {
			for _, l := range m.GetLabel() {
				o.record("metrics.txt", "%s by %s", name, l.GetName())
			}
		}
	}
	return families
}

// eventConn is a connection to the event socket. It adds the members of events to what was observed.
type eventConn struct {
	t    *testing.T
	o    observed
	conn net.Conn
	read *json.Decoder
}

// dialEvents connects to the event socket.
func dialEvents(s *harness.Sidecar, t *testing.T, o observed) *eventConn {
	t.Helper()
	c, err := net.Dial("unix", filepath.Join(s.Dir, "s", "events.sock"))
	require.NoError(t, err)
	t.Cleanup(func() { _ = c.Close() })
	return &eventConn{t, o, c, json.NewDecoder(c)}
}

// receive reads events up to one with the given name.
func (x *eventConn) receive(name string) {
	x.t.Helper()
	_ = x.conn.SetReadDeadline(time.Now().Add(30 * time.Second))
	for {
		var e map[string]any
		require.NoError(x.t, x.read.Decode(&e), "no event %s", name)
		event, _ := e["event"].(string)
		if x.o.json("events.txt", event, e); event == name {
			return
		}
	}
}

// send sends a line to the sidecar.
func (x *eventConn) send(line string) {
	x.t.Helper()
	_, err := io.WriteString(x.conn, line+"\n")
	require.NoError(x.t, err)
}

// observeRunning makes sidecars of a version show all their events, answers, stamps, files and metrics,
// and returns the members of these.
func observeRunning(t *testing.T, p harness.Program) observed {
	t.Helper()
	o := make(observed)
	w := harness.NewWorldWithBuild(t, p.Build)
	dir := t.TempDir()
	pepper, keys, audit := filepath.Join(dir, "pepper"), filepath.Join(dir, "keys.json"), filepath.Join(dir, "audit")
	require.NoError(t, os.WriteFile(pepper, []byte(strings.Repeat("pepper", 10)), 0o600))
	api := harness.FreeAddr(t)
	w.Settings = append(w.Settings, "FENCERIDER_API_KEYS_FILE="+keys, "FENCERIDER_API_PEPPER_FILE="+pepper, "FENCERIDER_AUDIT_FILE="+audit)
	does := func(more []string, args ...string) string {
		t.Helper()
		out, err := w.Command(more, args...).CombinedOutput()
		require.NoError(t, err, "%v: %s", args, out)
		return string(out)
	}
	secret := regexp.MustCompile(`star_sk_v1_(key_[a-z0-9]+)_\S+`)
	first := secret.FindStringSubmatch(does(nil, "key", "create", "--principal", "scheduler", "--client", "dispatcher", "--note", "a note", "--valid", "1h",
		"--may", "targets:lease", "--may", "targets:read", "--may", "targets:force-release", "--allow", "*:*:*:*", "--deny", "other:*:*:*"))
	key := secret.FindString(does(nil, "key", "rotate", first[1]))
	does(nil, "key", "revoke", first[1])
	o.file(t, "keys", keys)

	s := w.Start(p.Build, "FENCERIDER_API_LISTEN="+api, "FENCERIDER_LEASE_TARGET_ID=one", "FENCERIDER_LEASE_EXPIRING=10s", "FENCERIDER_TTL_DEFAULT=10s")
	s.WaitReady()
	x := dialEvents(s, t, o)
	r, err := s.Put("one", `{"n":1}`)
	require.NoError(t, err)
	require.Equal(t, http.StatusCreated, r.Code, "%+v", r)
	o.json("stored.txt", "stamp of a document", w.Direct(http.MethodGet, "/one", "", http.StatusOK).JSON()["fence"])
	s.Worker().MustPublish("one")
	for _, d := range w.DrainQueue() {
		for name, v := range d.Headers {
			o.record("stored.txt", "message header %s %T", name, v)
		}
	}

	// The first lease is bound to its worker. The second one soon reaches its maximum lifetime.
	two := s.MustAcquire(`{"target_id":"two","heartbeat_ms":60000}`)
	x.send(`{"bind":"` + two + `"}`)
	x.receive("lease_bound")
	x.send(`{"alive":"lease_nobodys"}`)
	x.receive("refused")
	x.send(`{"ack":"` + two + `"}`)
	// The sidecar can send lease_expiring only in the second half of the lifetime.
	s.MustAcquire(`{"target_id":"three","ttl_ms":8000,"maximum_lifetime_ms":8000}`)
	x.receive("lease_expiring")
	x.receive("lease_lost")
	o.text(t, "answers.txt", "/v1/status", s.StatusJSON(t))
	control := "FENCERIDER_CONTROL_SOCKET=" + filepath.Join(s.Dir, "s", "control.sock")
	does([]string{control}, "passive")
	x.receive("passive")
	does([]string{control}, "passive", "--off")
	x.receive("active")
	leasetest.Eventually(t, "the state file has both leases", func() bool {
		b, _ := os.ReadFile(filepath.Join(s.Dir, "s", "state.json"))
		return strings.Count(string(b), "lease_id") == 2
	})
	o.file(t, "state", filepath.Join(s.Dir, "s", "state.json"))
	s.Control("/v1/leases/release", `{"lease_id":"`+two+`"}`)
	x.receive("lease_released")

	o.workers(t, w)

	// An administrator revokes the lease, and the worker's next write is refused.
	held, err := w.Store.Inspect(t.Context(), leaseclient.InspectRequest{Identity: harness.Identity(t, "one"), Deadline: time.Now().Add(10 * time.Second)})
	require.NoError(t, err)
	does([]string{"FENCERIDER_API_URL=http://" + api, "FENCERIDER_API_KEY=" + key}, "lease", "force-release", held.Lease.LeaseID, "--token", fmt.Sprint(held.Lease.Token), "--reason", "a reason", "--incident", "incident_1")
	x.receive("lease_lost")
	r, err = s.Put("two", `{"n":2}`)
	require.NoError(t, err)
	require.Equal(t, http.StatusForbidden, r.Code, "%+v", r)
	o.record("answers.txt", "refused document write %d", r.Code)
	o.text(t, "answers.txt", "refused document write", r.Body)
	for name := range r.Header {
		if strings.HasPrefix(name, "Fencerider-") {
			o.record("answers.txt", "refused document write header %s %s", name, r.Header.Get(name))
		}
	}
	k := s.Worker()
	returned := k.Channel.NotifyReturn(make(chan amqp091.Return, 1))
	if !k.PublishFails("two") {
		t.Fatal("a publish without a lease was accepted")
	}
	back := <-returned
	class, _, _ := strings.Cut(back.ReplyText, ":")
	o.record("answers.txt", "refused publish %d %s", back.ReplyCode, class)
	o.text(t, "answers.txt", "/v1/status", s.StatusJSON(t))
	o.document(t, s)
	_, ready := s.Readiness()
	o.text(t, "answers.txt", "/readyz", ready)
	x.receive("heartbeat")

	// The state file has the request of an acquisition that was not answered.
	store, url := harness.Link(t, w.Valkey)
	store.DropRequests("unanswered")
	// With reacquire, the acquisition is the sidecar's first request about the target.
	waiting := w.Start(p.Build, "FENCERIDER_VALKEY_URL="+url, "FENCERIDER_LEASE_TARGET_ID=unanswered", "FENCERIDER_LEASE_ON_LOSS=reacquire")
	<-store.DroppedRequests()
	o.file(t, "state", filepath.Join(waiting.Dir, "s", "state.json"))
	waiting.Signal(syscall.SIGKILL)

	// The next sidecar finishes a write that this one has accepted, so that settlement has its metrics.
	db, url := harness.Link(t, w.Couch)
	w.WithPolicy("pool.yaml")
	a := w.Start(p.Build, "FENCERIDER_COUCHDB_URL="+url)
	a.WaitReady()
	db.DropRequests(`"held back"`)
	go func() { _, _ = a.Put("held", `{"target":"held","text":"held back"}`) }()
	<-db.DroppedRequests()
	o.file(t, "state", filepath.Join(a.Dir, "s", "state.json"))
	a.Signal(syscall.SIGKILL)
	leasetest.Eventually(t, "the write is finished", func() bool {
		r, err := w.Do(w.Couch.String(), http.MethodGet, "/held", "")
		return err == nil && r.Code == http.StatusOK
	})
	// The metric changes after the write has arrived.
	leasetest.Eventually(t, "the settlement is counted", func() bool { return o.metrics(t, s)["fencerider_commits_settled_total"] != nil })
	s.Signal(syscall.SIGTERM)
	x.receive("shutting_down")
	// A second signal would end the sidecar at once.
	if n := s.WaitExitCode(); n != 0 {
		t.Errorf("the sidecar ended with %d", n)
	}
	b, err := os.ReadFile(audit)
	require.NoError(t, err)
	for line := range strings.Lines(string(b)) {
		o.text(t, "stored.txt", "audit event", line)
	}
	return o
}

// document adds the OpenAPI document of the lease API.
func (o observed) document(t *testing.T, s *harness.Sidecar) {
	t.Helper()
	res, err := (&http.Client{Transport: s.ControlTransport(), Timeout: 20 * time.Second}).Get("http://control/openapi.json")
	require.NoError(t, err)
	defer res.Body.Close()
	b, err := io.ReadAll(res.Body)
	require.NoError(t, err)
	o.record(openAPI, "%s", strings.TrimSpace(string(b)))
}

// workers adds the environment and the exit codes of workers under `exec`. A sidecar must hold the
// target "one".
func (o observed) workers(t *testing.T, w *harness.World) {
	t.Helper()
	exec := func(key string, more []string, worker ...string) (string, int) {
		t.Helper()
		dir, err := os.MkdirTemp("", "fr") //nolint:usetesting // a unix socket's path is short
		require.NoError(t, err)
		defer os.RemoveAll(dir)
		cmd := w.Command(append(more, "FENCERIDER_COUCH_LISTEN="+harness.FreeAddr(t), "FENCERIDER_AMQP_LISTEN="+harness.FreeAddr(t), "FENCERIDER_ADMIN_LISTEN="+harness.FreeAddr(t), "FENCERIDER_SOCKET_DIR="+dir),
			append([]string{"exec", "--target", key, "--"}, worker...)...)
		out, _ := cmd.Output()
		return string(out), cmd.ProcessState.ExitCode()
	}
	code := func(what, key string, more []string, worker ...string) {
		t.Helper()
		_, status := exec(key, more, worker...)
		o.record("exit-codes.txt", "%3d  exec: %s", status, what)
	}
	out, _ := exec("worker", nil, "env")
	for line := range strings.Lines(out) {
		if name, _, _ := strings.Cut(line, "="); strings.HasPrefix(name, "FENCERIDER_") && !strings.HasPrefix(name, "FENCERIDER_TEST_") || name == "COUCHDB_URL" || name == "AMQP_URL" {
			o.record("answers.txt", "exec: the worker's environment has %s", name)
		}
	}
	code("the worker's own status, here 9", "worker", nil, "sh", "-c", "exit 9")
	code("128 and the signal that has ended the worker, here 15", "worker", nil, "sh", "-c", "kill -TERM $$")
	code("there is no such command", "worker", nil, filepath.Join(t.TempDir(), "absent"))
	code("the command cannot be run", "worker", nil, t.TempDir())
	code("somebody else holds the lease", "one", []string{"FENCERIDER_LEASE_ON_CONFLICT=exit"}, "true")
	// The worker must start before the lease ends.
	code("the lease is lost", "worker", []string{"FENCERIDER_LEASE_MAX_LIFETIME=5s", "FENCERIDER_LEASE_TTL=5s"}, "sleep", "60")
}
