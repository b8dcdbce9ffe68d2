package release

import (
	"encoding/json"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// Names in the stored data of a release. They must be the same in every run.
const (
	storedName     = "fencerider-released"
	storedRegistry = storedName + "-registry"
	storedExchange = storedName + "-gone"
)

// stored is a folder with the stored data of a release: the files of the lease store, documents,
// and files of the sidecar.
type stored string

func dataOf(release string) stored {
	return stored(filepath.Join(harness.ReleasesDir, release, "data"))
}

func (d stored) file(name string) string { return filepath.Join(string(d), name) }

// text reads a file without its last line end.
func (d stored) text(t testing.TB, name string) string {
	t.Helper()
	b, err := os.ReadFile(d.file(name))
	require.NoError(t, err)
	return strings.TrimSpace(string(b))
}

// views lists commands that show the stored data. Later versions must print the same.
var views = [][]string{
	{"lease", "inspect", "--target", "held"}, {"lease", "inspect", "--target", "first"}, {"lease", "inspect", "--target", "expired"},
	{"lease", "list", "--by", "program"},
	{"lease", "history", "--target", "revoked"}, {"lease", "history", "--target", "released"},
	{"quarantine", "list"}, {"log", "list"},
}

// storedWorld creates a world with the names of the stored data, on a lease store of its own.
func storedWorld(t testing.TB, build string, store *harness.DedicatedStore) *harness.World {
	t.Helper()
	admin, err := store.Client()
	require.NoError(t, err)
	t.Cleanup(admin.Close)
	w := &harness.World{
		T: t, Build: build, Admin: admin, Valkey: store.URL(), Couch: leasetest.ServiceURL(t, "FENCERIDER_TEST_COUCHDB_URL"), AMQP: leasetest.ServiceURL(t, "FENCERIDER_TEST_AMQP_URL"),
		Namespace: storedName, DB: storedName, Queue: storedName,
		Settings: []string{"FENCERIDER_REGISTRY_DATABASE=" + storedRegistry, "FENCERIDER_TTL_MAX=2h"},
	}
	conn, err := amqp091.Dial(w.AMQP.String())
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	w.Channel, err = conn.Channel()
	require.NoError(t, err)
	remove := func() {
		_, _ = w.Channel.QueueDelete(w.Queue, false, false, false)
		_ = w.Channel.ExchangeDelete(storedExchange, false, false)
		for _, db := range []string{w.DB, storedRegistry} {
			_, err := inDatabase(w, db).Do(w.Couch.String(), http.MethodDelete, "", "")
			assert.NoError(t, err)
		}
	}
	remove()
	t.Cleanup(remove)
	_, err = w.Channel.QueueDeclare(w.Queue, true, false, false, false, nil)
	require.NoError(t, err)
	w.Direct(http.MethodPut, "?q=1", "", http.StatusCreated)
	return w
}

// inDatabase returns a copy of the world with another database.
func inDatabase(w *harness.World, db string) *harness.World {
	other := *w
	other.DB = db
	return &other
}

// view runs one of the views and returns its output, without the parts that differ in each answer.
func view(w *harness.World, t testing.TB, s *harness.Sidecar, args []string) string {
	t.Helper()
	out, err := w.Command([]string{"FENCERIDER_SOCKET_DIR=" + filepath.Join(s.Dir, "s")}, append(args, "--json")...).CombinedOutput()
	require.NoError(t, err, "%v: %s", args, out)
	return regexp.MustCompile(`"(correlation|request)_id":"[^"]*",?`).ReplaceAllString(string(out), "")
}

// publishMessage publishes a message with the target in a header.
func publishMessage(k *harness.Worker, exchange, key, body string) *amqp091.DeferredConfirmation {
	k.T.Helper()
	d, err := k.Channel.PublishWithDeferredConfirm(exchange, k.World.Queue, false, false, amqp091.Publishing{
		Body: []byte(body), DeliveryMode: amqp091.Persistent, Headers: amqp091.Table{"target": key},
	})
	require.NoError(k.T, err)
	return d
}

// recordReleaseData runs a release until it has stored all kinds of data, and copies the data into its
// folder of testdata.
func recordReleaseData(t *testing.T, release string) {
	t.Helper()
	build, d := harness.Released(t, release).Build, dataOf(release)
	require.NoError(t, errors.Join(os.RemoveAll(string(d)), os.MkdirAll(string(d), 0o755)))
	store := harness.NewStore(t)
	w := storedWorld(t, build, store)
	run := func(more []string, args ...string) string {
		t.Helper()
		out, err := w.Command(more, args...).CombinedOutput()
		require.NoError(t, err, "%v: %s", args, out)
		return string(out)
	}
	run(nil, "init", "--shards", "2")
	token := regexp.MustCompile(`token: +(\S+)\ntoken_sha256: (\S+)`).FindStringSubmatch(run(nil, "worker-token"))
	if token == nil {
		t.Fatalf("no token in %q", run(nil, "worker-token"))
	}
	harness.MustWrite(t, d.file("worker-token"), token[1])
	harness.MustWrite(t, d.file("workers.yaml"), "version: 1\nworkers:\n  - name: enricher\n    token_sha256: "+token[2]+"\n    leases: [{tenant_id: tenant, target_id: \"work*\"}]\n")
	harness.MustWrite(t, d.file("policy.yaml"), `version: 1
defaults: {tenant_id: tenant, program_id: program, target_namespace: ns, actor_name: actor}
couch:
  rules: [{database: `+storedName+`, identity: {target_id: "{doc.target}"}}]
rabbit:
  rules: [{exchange: "*", identity: {target_id: "{header.target}"}}]
`)
	harness.MustWrite(t, d.file("pepper"), strings.Repeat("pepper", 10))
	keeps(w, t, d)
	key := regexp.MustCompile(`star_sk_v1_\S+`).FindString(run(nil, "key", "create", "--principal", "scheduler", "--client", "dispatcher",
		"--may", "targets:lease", "--may", "targets:read", "--may", "targets:force-release", "--allow", "*:*:*:*"))
	harness.MustWrite(t, d.file("key"), key)
	// A key cannot take away its own leases, so the operator has another key.
	admin := regexp.MustCompile(`star_sk_v1_\S+`).FindString(run(nil, "key", "create", "--principal", "operator", "--client", "shell",
		"--may", "targets:read", "--may", "targets:force-release", "--allow", "*:*:*:*"))

	api := harness.FreeAddr(t)
	a := w.Start(build, "FENCERIDER_API_LISTEN="+api, "FENCERIDER_AUDIT_FILE="+d.file("audit.jsonl"))
	a.WaitReady()
	harness.MustWrite(t, d.file("first.json"), run(firstRequests(api, key), firstRequest...))
	ask := func(args ...string) string { t.Helper(); return run(firstRequests(api, key), args...) }
	acquire := func(key, ttl string) (id, token string) {
		t.Helper()
		var out struct {
			Lease struct {
				ID    string `json:"lease_id"`
				Token int64  `json:"fencing_token"`
			}
		}
		text := ask("lease", "acquire", "--tenant", "tenant", "--program", "program", "--namespace", "ns", "--actor", "actor", "--target", key, "--instance", "i1", "--ttl", ttl, "--json")
		require.NoError(t, json.Unmarshal([]byte(text), &out))
		return out.Lease.ID, strconv.FormatInt(out.Lease.Token, 10)
	}
	acquire("expired", "1s")
	id, n := acquire("revoked", "1h")
	run(firstRequests(api, admin), "lease", "revoke", id, "--token", n, "--reason", "a reason", "--incident", "incident_1")
	id, n = acquire("released", "1h")
	ask("lease", "release", id, "--token", n, "--instance", "i1")

	// An accepted message whose exchange is gone goes to quarantine.
	require.NoError(t, w.Channel.ExchangeDeclare(storedExchange, "fanout", false, false, false, false, nil))
	broker, url := harness.Link(t, w.AMQP)
	broker.DropRequests("aside")
	q := w.StartWithLease(build, "aside", "FENCERIDER_AMQP_URL="+url)
	publishMessage(q.Worker(), storedExchange, "aside", "set aside")
	<-broker.DroppedRequests()
	q.Signal(syscall.SIGKILL)
	require.NoError(t, w.Channel.ExchangeDelete(storedExchange, false, false))
	leasetest.Eventually(t, "the message is set aside", func() bool { return len(w.Quarantined()) == 1 })

	// A sidecar is killed after it has accepted a document and a message, and before they arrive.
	couch, couchURL := harness.Link(t, w.Couch)
	broker, url = harness.Link(t, w.AMQP)
	b := w.StartWithLease(build, "held", "FENCERIDER_COUCHDB_URL="+couchURL, "FENCERIDER_AMQP_URL="+url, "FENCERIDER_LEASE_TTL=1h")
	r, err := b.Put("finished", `{"target":"held","text":"finished"}`)
	require.NoError(t, err)
	require.Equal(t, http.StatusCreated, r.Code, "%+v", r)
	couch.DropRequests("on its way")
	go func() { _, _ = b.Put("open", `{"target":"held","text":"on its way"}`) }()
	<-couch.DroppedRequests()
	broker.DropRequests("on its way")
	publishMessage(b.Worker(), "", "held", "on its way")
	<-broker.DroppedRequests()
	b.Signal(syscall.SIGKILL)
	<-b.Exited
	saveStateFile(b, t, d)

	var seen []string
	for _, v := range views {
		seen = append(seen, strings.Join(v, " ")+"\n"+view(w, t, a, v))
	}
	harness.MustWrite(t, d.file("views.txt"), strings.Join(seen, "\n"))
	a.Stop()

	require.NoError(t, os.Remove(d.file("keys.json.lock")))
	saveServers(w, t, store, d)
}

// saveStateFile copies the state file of a sidecar that has exited into the stored data.
func saveStateFile(s *harness.Sidecar, t *testing.T, d stored) {
	t.Helper()
	state, err := os.ReadFile(filepath.Join(s.Dir, "s", "state.json"))
	require.NoError(t, err)
	harness.MustWrite(t, d.file("state.json"), string(state))
}

// saveServers copies the world's databases, Valkey's files and Valkey's time into the stored data.
// It stops Valkey.
func saveServers(w *harness.World, t *testing.T, store *harness.DedicatedStore, d stored) {
	t.Helper()
	docs := make(map[string]json.RawMessage)
	for _, db := range []string{storedName, storedRegistry} {
		docs[db] = json.RawMessage(inDatabase(w, db).Direct(http.MethodGet, "/_all_docs?include_docs=true", "", http.StatusOK).Body)
	}
	text, err := json.MarshalIndent(docs, "", " ")
	require.NoError(t, err)
	harness.MustWrite(t, d.file("couchdb.json"), string(text))
	at, err := store.Time()
	require.NoError(t, err)
	harness.MustWrite(t, d.file("time"), strconv.FormatInt(at.Unix(), 10))
	store.Do("BGREWRITEAOF")
	leasetest.Eventually(t, "the lease store has rewritten its file", func() bool {
		info, err := store.DoString("INFO", "persistence")
		return err == nil && strings.Contains(info, "aof_rewrite_in_progress:0") && strings.Contains(info, "aof_rewrite_scheduled:0") && !strings.Contains(info, "aof_last_rewrite_time_sec:-1")
	})
	store.Kill()
	harness.CopyTree(t, filepath.Join(store.Dir, "appendonlydir"), d.file("valkey"))
}

// firstRequest is an acquisition. A later version must return the same result when it is repeated.
var firstRequest = []string{
	"lease", "acquire", "--tenant", "tenant", "--program", "program", "--namespace", "ns", "--actor", "actor", "--target", "first", "--instance", "i1",
	"--ttl", "1h", "--execution-id", "execution_1", "--job-id", "job_1", "--trace-id", "trace_1", "--request-id", "request_first", "--json",
}

// firstRequests returns the settings with which commands use the lease API and a key.
func firstRequests(api, key string) []string {
	return []string{"FENCERIDER_API_URL=http://" + api, "FENCERIDER_API_KEY=" + key}
}

// keeps makes the sidecars of the world use the files of the stored data.
func keeps(w *harness.World, t testing.TB, d stored) {
	t.Helper()
	path := func(name string) string {
		p, err := filepath.Abs(d.file(name))
		require.NoError(t, err)
		return p
	}
	w.Policy = path("policy.yaml")
	w.Settings = append(w.Settings, "FENCERIDER_API_KEYS_FILE="+path("keys.json"), "FENCERIDER_API_PEPPER_FILE="+path("pepper"))
}
