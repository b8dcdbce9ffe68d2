package operations

import (
	"crypto/tls"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// withSchemeAndHost returns a URL with another scheme and host.
func withSchemeAndHost(u *url.URL, scheme, host string) string {
	out := *u
	out.Scheme, out.Host = scheme, host
	return out.String()
}

// waitForLogs waits until the log of a sidecar has a line with all texts.
func waitForLogs(t *testing.T, s *harness.Sidecar, texts ...string) {
	t.Helper()
	leasetest.Eventually(t, "the log says "+strings.Join(texts, " and "), func() bool {
		for line := range strings.Lines(s.Logs()) {
			missing := false
			for _, text := range texts {
				missing = missing || !strings.Contains(line, text)
			}
			if !missing {
				return true
			}
		}
		return false
	})
}

// TestAdviceForAWrongAddress checks that doctor, the sidecar's log, and init or dev name the same cause and remedy.
func TestAdviceForAWrongAddress(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	// With the race detector on a busy machine, parsing the system's certificates outlasts the time for a connection.
	w.Settings = []string{"SSL_CERT_FILE=/dev/null", "SSL_CERT_DIR=" + t.TempDir()}
	ca := leasetest.NewAuthority(t)
	withTLS := func(u *url.URL) string {
		return leasetest.NewTLSLink(t, u.Host, &tls.Config{Certificates: []tls.Certificate{ca.Issue("server").Pair}, MinVersion: tls.VersionTLS12}).Addr()
	}
	gateway := httptest.NewServer(http.HandlerFunc(func(rw http.ResponseWriter, _ *http.Request) { rw.WriteHeader(http.StatusBadGateway) }))
	t.Cleanup(gateway.Close)
	for name, tc := range map[string]struct{ server, url, cause, remedy string }{
		"valkey without TLS":   {"VALKEY", withSchemeAndHost(w.Valkey, "valkeys", w.Valkey.Host), "does not speak TLS", "use valkey://"},
		"valkey with TLS":      {"VALKEY", withSchemeAndHost(w.Valkey, "valkey", withTLS(w.Valkey)), "expects TLS", "use valkeys://"},
		"valkey's CA":          {"VALKEY", withSchemeAndHost(w.Valkey, "valkeys", withTLS(w.Valkey)), "not trusted", "FENCERIDER_VALKEY_CA_FILE"},
		"valkey's password":    {"VALKEY", harness.WithCredentials(w.Valkey, "nobody", "wrong-password"), "refused the username or password", "_PASSWORD"},
		"couchdb without TLS":  {"COUCHDB", withSchemeAndHost(w.Couch, "https", w.Couch.Host), "does not speak TLS", "use http://"},
		"couchdb with TLS":     {"COUCHDB", withSchemeAndHost(w.Couch, "http", withTLS(w.Couch)), "expects TLS", "use https://"},
		"couchdb's CA":         {"COUCHDB", withSchemeAndHost(w.Couch, "https", withTLS(w.Couch)), "not trusted", "FENCERIDER_COUCHDB_CA_FILE"},
		"couchdb is rabbitmq":  {"COUCHDB", withSchemeAndHost(w.Couch, "http", w.AMQP.Host), "RabbitMQ is listening on the configured port", "correct the port"},
		"rabbitmq without TLS": {"AMQP", withSchemeAndHost(w.AMQP, "amqps", w.AMQP.Host), "does not speak TLS", "use amqp://"},
		"rabbitmq with TLS":    {"AMQP", withSchemeAndHost(w.AMQP, "amqp", withTLS(w.AMQP)), "expects TLS", "use amqps://"},
		"rabbitmq's CA":        {"AMQP", withSchemeAndHost(w.AMQP, "amqps", withTLS(w.AMQP)), "not trusted", "FENCERIDER_AMQP_CA_FILE"},
		"rabbitmq is down":     {"AMQP", withSchemeAndHost(w.AMQP, "amqp", harness.FreeAddr(t)), "nothing is listening", "start RabbitMQ"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			setting := "FENCERIDER_" + tc.server + "_URL=" + tc.url
			s := w.Start("guarded", setting)
			by, _ := harness.Doctor(w, []string{setting})
			check := map[string]string{"VALKEY": "lease store", "COUCHDB": "couchdb", "AMQP": "rabbitmq"}[tc.server]
			harness.AssertFinding(t, by, check+": reach", "failed", tc.cause, tc.remedy)
			waitForLogs(t, s, tc.cause, tc.remedy)
			args := []string{"dev", "--", "true"}
			if tc.server == "VALKEY" {
				args = []string{"init"}
			}
			code, said := harness.ExitCode(w.Command([]string{setting, "XDG_STATE_HOME=" + s.Dir, "COUCHDB_URL=", "AMQP_URL="}, args...))
			assert.Equal(t, 3, code, said)
			assert.Contains(t, said, tc.cause)
			assert.Contains(t, said, tc.remedy)
		})
	}
	by, _ := harness.Doctor(w, []string{"FENCERIDER_COUCHDB_URL=" + w.Couch.JoinPath(w.DB).String(), "FENCERIDER_REGISTRY_URL=" + gateway.URL})
	harness.AssertFinding(t, by, "couchdb: reach", "failed", "root of a CouchDB", "must not include a database name")
	harness.AssertFinding(t, by, "registry", "failed", "returned HTTP 502", "a proxy cannot reach it")
	by, _ = harness.Doctor(w, []string{"FENCERIDER_COUCHDB_URL=" + w.Couch.JoinPath(w.DB+"-missing").String()})
	harness.AssertFinding(t, by, "couchdb: reach", "failed", "root of a CouchDB", "must not include a database name")
	by, _ = harness.Doctor(w, []string{"FENCERIDER_COUCHDB_URL=" + harness.FakeCouchDB(t, map[string]string{"/_session": `{"userCtx":{"name":"sidecar"}}`})})
	harness.AssertFinding(t, by, "couchdb: login", "ok", "as sidecar", "") // behind a gateway that hides the root
	s := w.Start("guarded", "FENCERIDER_AMQP_URL="+harness.WithCredentials(w.AMQP, "nobody", "wrong-password"), "FENCERIDER_AMQP_LOGIN=sidecar")
	waitForLogs(t, s, "not ready", "password is wrong", "FENCERIDER_AMQP_PASSWORD")
}

func TestAdviceFitsTheStateOfTheLeaseStore(t *testing.T) {
	t.Parallel()
	_, nobody, _ := net.SplitHostPort(harness.FreeAddr(t))
	for name, tc := range map[string]struct {
		command       []string
		cause, remedy string
	}{
		"full memory":   {[]string{"CONFIG", "SET", "maxmemory", "1"}, "memory is full", "raise Valkey's maxmemory"},
		"full disk":     {[]string{"SET", "ballast", strings.Repeat("x", 3<<20)}, "cannot write to its disk", "free up disk space"},
		"replica":       {[]string{"REPLICAOF", "127.0.0.1", nobody}, "is a replica", "point FENCERIDER_VALKEY_URL at the primary"},
		"no permission": {[]string{"ACL", "SETUSER", "default", "-eval", "-evalsha"}, "lacks a permission", "users.acl"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			// With "always", Valkey exits when a write to its file fails.
			store := harness.PrepareStore(t, "--appendfsync", "everysec")
			store.Wrap = `trap "" XFSZ; ulimit -f 2000;`
			store.Start()
			w := store.World()
			store.Do(tc.command...)
			by, _ := harness.Doctor(w, nil)
			harness.AssertFinding(t, by, "lease store: namespace "+w.Namespace, "failed", tc.cause, tc.remedy)
			waitForLogs(t, w.Start("guarded"), tc.cause, tc.remedy)
		})
	}
}

func TestDoctorKnowsWhatARestartUndoes(t *testing.T) {
	t.Parallel()
	const check = "lease store: restart"
	store := harness.NewStore(t)
	w := store.World()
	by, _ := harness.Doctor(w, nil)
	harness.AssertFinding(t, by, check, "ok", "same arguments", "")
	store.Do("ACL", "SETUSER", "fencerider", "on")
	by, _ = harness.Doctor(w, nil)
	harness.AssertFinding(t, by, check, "warning", "no configuration file", "command line")
	assert.Error(t, store.Try("CONFIG", "REWRITE"))
	by, _ = harness.Doctor(w, nil)
	harness.AssertFinding(t, by, check, "failed", "CONFIG REWRITE has failed", "with a writable configuration file")

	store.Kill()
	file := filepath.Join(store.Dir, "valkey.conf")
	harness.MustWrite(t, file, "")
	store.Args = append([]string{file}, store.Args...)
	store.Start()
	store.Do("ACL", "SETUSER", "fencerider", "on")
	by, _ = harness.Doctor(w, nil)
	harness.AssertFinding(t, by, check, "ok", "only after ACL SAVE", "")
	store.Do("CONFIG", "SET", "maxmemory", "1gb")
	by, _ = harness.Doctor(w, nil)
	harness.AssertFinding(t, by, check, "not checked", "could not determine whether", "CONFIG REWRITE")
	store.Do("CONFIG", "REWRITE")
	by, _ = harness.Doctor(w, nil)
	assert.Equal(t, harness.Finding{Check: check, State: "ok", Found: "data, settings and users survive a restart"}, by[check])
}

func TestPendingUpgradeIsReported(t *testing.T) {
	t.Parallel()
	w := harness.NewStore(t).WorldWithFormat(2)
	by, _ := harness.Doctor(w, nil)
	harness.AssertFinding(t, by, "lease store: format", "warning", "older format", "fencerider upgrade")
	waitForLogs(t, w.Start("guarded"), "older format", "fencerider upgrade")
	harness.MustRun(t, w.Command(nil, "upgrade"))
	by, _ = harness.Doctor(w, nil)
	harness.AssertFinding(t, by, "lease store: format", "ok", "latest", "")
}

func TestDoctorNamesWhatThePolicyMisspells(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.Policy = filepath.Join(t.TempDir(), "policy.yaml")
	harness.MustWrite(t, w.Policy, strings.NewReplacer("QUEUE", w.Queue, "DB", w.DB).Replace(`version: 2
defaults: {tenant_id: t, program_id: p, actor_name: a, target_namespace: n}
couch: {rules: [{database: DB-scratch, fence: off}, {database: DB, fence: off}]}
rabbit:
  rules:
    - {exchange: "", routing_key: QUEUE-out, fence: off}
    - {exchange: "", routing_key: "#", identity: {target_id: x}}
    - {exchange: amq.topic, routing_key: key, fence: off}
    - {exchange: QUEUE-events, fence: off}
  acks: [{queue: QUEUE-typo, identity: {target_id: x}}, {queue: QUEUE, identity: {target_id: x}}, {queue: "other*", fence: off}]
`))
	for range 2 { // the first run has created nothing
		by, _ := harness.Doctor(w, nil)
		got := map[string]string{}
		for check, f := range by {
			if strings.HasPrefix(check, "rabbitmq: queue ") || strings.HasPrefix(check, "rabbitmq: exchange ") || strings.HasPrefix(check, "couchdb: database ") {
				got[check] = f.State
			}
		}
		assert.Equal(t, map[string]string{
			"rabbitmq: queue " + w.Queue: "ok", "rabbitmq: queue " + w.Queue + "-typo": "warning", "rabbitmq: queue " + w.Queue + "-out": "warning",
			"rabbitmq: exchange amq.topic": "ok", "rabbitmq: exchange " + w.Queue + "-events": "warning",
			"couchdb: database " + w.DB + "-scratch": "warning",
		}, got)
	}
}
