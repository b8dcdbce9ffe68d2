package operations

import (
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestDoctorOnAHealthyDeployment(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	// This server answers as a well configured CouchDB: the sidecar has a user of its own, and the
	// database has members. The CouchDB of the tests may have no users.
	env := []string{"FENCERIDER_COUCHDB_URL=" + harness.FakeCouchDB(t, map[string]string{
		"/": `{"couchdb":"Welcome","version":"3.5.2"}`, "/_session": `{"ok":true,"userCtx":{"name":"sidecar","roles":["fencerider"]}}`,
		"/results": `{"db_name":"results"}`, "/results/_security": `{"members":{"roles":["workers"]}}`, "/fencerider-registry": `{"db_name":"fencerider-registry"}`,
	})}
	by, exit := harness.Doctor(w, env, "--database", "results")
	harness.AssertFinding(t, by, "lease store: reach", "ok", "Valkey", "")
	harness.AssertFinding(t, by, "lease store: clock", "ok", "from this machine's clock", "")
	harness.AssertFinding(t, by, "lease store: rights", "ok", "has restricted permissions", "")
	harness.AssertFinding(t, by, "lease store: restart", "ok", "survive a restart", "")
	harness.AssertFinding(t, by, "lease store: namespace "+w.Namespace, "ok", "open", "")
	harness.AssertFinding(t, by, "registry", "ok", "", "")
	harness.AssertFinding(t, by, "couchdb: reach", "ok", "version 3.5.2", "")
	harness.AssertFinding(t, by, "couchdb: login", "ok", "as sidecar", "")
	harness.AssertFinding(t, by, "couchdb: database results", "ok", "exists", "")
	harness.AssertFinding(t, by, "couchdb: database results: guard", "warning", "no guard is installed", "fencerider guard install results")
	harness.AssertFinding(t, by, "couchdb: database results: members", "ok", "1 roles", "")
	harness.AssertFinding(t, by, "rabbitmq: login", "ok", "RabbitMQ", "")
	harness.AssertFinding(t, by, "rabbitmq: rights", "ok", "can publish", "")
	harness.AssertFinding(t, by, "going round: couchdb", "not checked", "", "--worker-couchdb-url")
	harness.AssertFinding(t, by, "going round: rabbitmq", "not checked", "", "--worker-amqp-url")
	harness.AssertFinding(t, by, "policy", "ok", "", "")
	harness.AssertFinding(t, by, "sockets", "ok", "", "")
	if exit != 0 {
		t.Errorf("exit code %d: %v", exit, by)
	}
	if _, exit := harness.Doctor(w, env, "--database", "results", "--strict"); exit != 1 {
		t.Errorf("strict: exit code %d", exit)
	}
	out, err := w.Command(append(env, "FENCERIDER_SOCKET_DIR="+t.TempDir()), "doctor", "--database", "results").Output()
	if assert.NoError(t, err, "%s", out) {
		assert.Contains(t, string(out), "warning      couchdb: database results: guard: no guard is installed")
		assert.Contains(t, string(out), "-> fencerider guard install")
		assert.Contains(t, string(out), " 0 failed (")
	}
}

func TestDoctorChecksPermissionsThatWorkersNeed(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	for _, args := range [][]string{{"add_user", w.DB, w.Queue}, {"set_permissions", w.DB, ".*", "^documents$", ".*"}} {
		harness.MustRun(t, exec.Command("deploy/services.sh", append([]string{"ctl", leasetest.Service(t, "FENCERIDER_TEST_SERVICES_DIR")}, args...)...))
	}
	w.Policy = filepath.Join(t.TempDir(), "policy.yaml")
	w.Settings = []string{"FENCERIDER_AMQP_URL=" + harness.WithCredentials(w.AMQP, w.DB, w.Queue), "FENCERIDER_COUCHDB_URL=" + harness.FakeCouchDB(t, map[string]string{
		"/": `{}`, "/_session": `{"userCtx":{"name":"admin","roles":["_admin"]}}`, "/results": `{}`,
		"/results/_security": `{"members":{"roles":["_admin"]},"admins":{"roles":["_admin"]}}`,
	})}
	for _, c := range []struct{ exchange, login, state string }{{"documents", "sidecar", "ok"}, {"*", "worker", "warning"}} {
		harness.MustWrite(t, w.Policy, `{version: 2, defaults: {tenant_id: t, program_id: p, actor_name: a, target_namespace: n},
			rabbit: {rules: [{exchange: "`+c.exchange+`", identity: {target_id: x}}]}}`)
		by, _ := harness.Doctor(w, []string{"FENCERIDER_COUCH_LOGIN=" + c.login}, "--database", "results")
		harness.AssertFinding(t, by, "couchdb: database results: members", c.state, "", "")
		harness.AssertFinding(t, by, "rabbitmq: rights", c.state, "default exchange", "")
	}
}

func TestDoctorLeavesNothingBehind(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithPolicy("documents.yaml")
	seq := func() string { return fmt.Sprint(w.Direct(http.MethodGet, "", "", http.StatusOK).JSON()["update_seq"]) }
	before := seq()
	file := filepath.Join(t.TempDir(), "url")
	harness.MustWrite(t, file, w.Couch.String()+"\n")
	by, _ := harness.Doctor(w, nil, "--worker-couchdb-url", "@"+file, "--worker-amqp-url", w.AMQP.String())
	f := by["going round: couchdb"]
	assert.NotEqual(t, "not checked", f.State, "%+v", f)
	harness.AssertFinding(t, by, "couchdb: database "+w.DB, "ok", "exists", "")
	if after := seq(); after != before {
		t.Errorf("the database was written: %v, before %v", after, before)
	}
	if ms := w.DrainQueue(); len(ms) != 0 {
		t.Errorf("messages: %s", harness.Bodies(ms))
	}
}

func TestDoctorFindsWhatIsWrong(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	policy := func(text string) string {
		file := filepath.Join(t.TempDir(), "policy.yaml")
		require.NoError(t, os.WriteFile(file, []byte("version: 1\ndefaults: {tenant_id: t, program_id: p, target_namespace: n, actor_name: a}\n"+text), 0o600))
		return "FENCERIDER_POLICY_FILE=" + file
	}
	// CouchDB opens a new database to administrators only. This database has no members at all.
	w.Direct(http.MethodPut, "/_security", `{}`, http.StatusOK)
	// This server does not know the sidecar's user.
	turnsAway := harness.FakeCouchDB(t, map[string]string{"/": `{"couchdb":"Welcome","version":"3.5.2"}`})
	nobody := (&url.URL{Scheme: "http", Host: harness.FreeAddr(t)}).String()
	for name, tc := range map[string]struct {
		env                     []string
		flags                   []string
		check, state, found, do string
	}{
		"no namespace":         {[]string{"FENCERIDER_NAMESPACE=fencerider-never-made"}, nil, "lease store: namespace fencerider-never-made", "failed", "does not exist", "fencerider init"},
		"a lost namespace":     {[]string{"FENCERIDER_NAMESPACE=fencerider-never-made"}, nil, "lease store: namespace fencerider-never-made", "failed", "does not exist", "fencerider recover"},
		"store is away":        {[]string{"FENCERIDER_VALKEY_URL=valkey://" + harness.FreeAddr(t)}, nil, "lease store: reach", "failed", "nothing is listening", "VALKEY_URL"},
		"store's password":     {[]string{"FENCERIDER_VALKEY_URL=" + harness.WithCredentials(w.Valkey, "nobody", "wrong-password")}, nil, "lease store: reach", "failed", "refused the username", "users.acl"},
		"couchdb is away":      {[]string{"FENCERIDER_COUCHDB_URL=" + nobody}, nil, "couchdb: reach", "failed", "cannot reach CouchDB", "COUCHDB_URL"},
		"couchdb's password":   {[]string{"FENCERIDER_COUCHDB_URL=" + turnsAway}, nil, "couchdb: login", "failed", "password is wrong", "COUCHDB_PASSWORD"},
		"registry's password":  {[]string{"FENCERIDER_REGISTRY_URL=" + turnsAway}, nil, "registry", "failed", "returned HTTP 401", "REGISTRY_URL"},
		"no registry":          {[]string{"FENCERIDER_REGISTRY=off"}, nil, "registry", "warning", "off", "REGISTRY=couchdb"},
		"the store's word":     {[]string{"FENCERIDER_REGISTRY=trust-store"}, nil, "registry", "warning", "tokens can repeat", "REGISTRY=couchdb"},
		"rabbitmq is away":     {[]string{"FENCERIDER_AMQP_URL=amqp://a:b@" + harness.FreeAddr(t)}, nil, "rabbitmq: reach", "failed", "cannot reach RabbitMQ", "AMQP_URL"},
		"rabbitmq's password":  {[]string{"FENCERIDER_AMQP_URL=" + harness.WithCredentials(w.AMQP, w.AMQP.User.Username(), "wrong-password")}, nil, "rabbitmq: login", "failed", "password is wrong", "AMQP_PASSWORD"},
		"virtual host":         {[]string{"FENCERIDER_AMQP_URL=" + strings.TrimSuffix(w.AMQP.String(), "/") + "/nowhere"}, nil, "rabbitmq: login", "failed", "virtual host", "deploy/rabbitmq"},
		"no database":          {[]string{policy("couch: {rules: [{database: nowhere, identity: {target_id: x}}]}\n")}, nil, "couchdb: database nowhere", "failed", "does not exist", "create the database"},
		"no members":           {nil, []string{"--database", w.DB}, "couchdb: database " + w.DB + ": members", "warning", "has no members", "deploy/couchdb"},
		"database by pattern":  {[]string{policy("couch: {rules: [{database: 'a*', identity: {target_id: x}}]}\n")}, nil, "couchdb: databases", "not checked", "by pattern", "--database"},
		"a rule that is off":   {[]string{policy("couch: {rules: [{database: scratch, fence: off}]}\n")}, nil, `policy: couch.rules[0]: database "scratch", documents "*": writes aren't fenced`, "warning", "without a lease", "if this is intentional"},
		"observe mode":         {[]string{"FENCERIDER_MODE=observe"}, nil, "mode", "warning", "nothing is fenced", "MODE=enforce"},
		"everybody reaches it": {[]string{"FENCERIDER_COUCH_LISTEN=0.0.0.0:0", "FENCERIDER_EXPOSE=couch"}, nil, "listener couch", "warning", "other machines", "WORKERS_FILE"},
		"no audit":             {[]string{"FENCERIDER_AUDIT_FILE="}, nil, "audit", "warning", "only to the sidecar's log", "AUDIT_FILE"},
		"worker goes round":    {nil, []string{"--worker-couchdb-url", harness.FakeCouchDB(t, map[string]string{"/_session": `{"userCtx":{"name":"root","roles":["_admin"]}}`})}, "going round: couchdb", "failed", "administrator", "COUCH_LOGIN=sidecar"},
		"worker has no user":   {nil, []string{"--worker-couchdb-url", turnsAway}, "going round: couchdb", "ok", "refuses the worker's credentials", ""},
		"nobody is there":      {nil, []string{"--worker-couchdb-url", nobody}, "going round: couchdb", "not checked", "is not reachable", "check the URL"},
		"worker publishes":     {nil, []string{"--worker-amqp-url", w.AMQP.String()}, "going round: rabbitmq", "failed", "can publish", "AMQP_LOGIN=sidecar"},
		"worker cannot log in": {nil, []string{"--worker-amqp-url", harness.WithCredentials(w.AMQP, "nobody", "wrong-password")}, "going round: rabbitmq", "ok", "refuses the worker's credentials", ""},
	} {
		t.Run(name, func(t *testing.T) {
			by, exit := harness.Doctor(w, tc.env, tc.flags...)
			harness.AssertFinding(t, by, tc.check, tc.state, tc.found, tc.do)
			failed := false
			for _, f := range by {
				failed = failed || f.State == "failed"
			}
			if failed != (exit == 1) || exit > 1 {
				t.Errorf("exit code %d, failed %v", exit, failed)
			}
		})
	}
	for _, flags := range [][]string{{"--worker-amqp-url", "http://user:secret-word@x"}, {"--worker-couchdb-url", "nonsense"}, {"--worker-couchdb-url", "@/nowhere"}, {"extra"}} {
		n, out := harness.ExitCode(w.Command(nil, append([]string{"doctor"}, flags...)...))
		assert.Equal(t, 2, n, "%v: %s", flags, out)
		assert.NotContains(t, out, "secret-word", "%v", flags)
	}
}

// TestDoctorFindsAUserListThatLosesData runs Valkey with the user list of the first release.
func TestDoctorFindsAUserListThatLosesData(t *testing.T) {
	t.Parallel()
	s := harness.NewStore(t)
	w := s.World()
	list, err := os.ReadFile("deploy/valkey/users.acl")
	require.NoError(t, err)
	_, rights, _ := strings.Cut(string(list), "#@PASSWORD_SHA256@ ")
	s.Do(append([]string{"ACL", "SETUSER", "fencerider", "on", ">a-password"}, strings.Fields(strings.Replace(rights, "+acl|dryrun", "", 1))...)...)
	s.Do("ACL", "SETUSER", "default", "reset", "off")
	by, exit := harness.Doctor(w, []string{"FENCERIDER_VALKEY_URL=" + harness.WithCredentials(s.URL(), "fencerider", "a-password")})
	harness.AssertFinding(t, by, "lease store: restart", "failed", "may lose leases, counters and accepted writes", "ACL SETUSER default off ~* &* +@all")
	harness.AssertFinding(t, by, "lease store: namespace "+w.Namespace, "ok", "open", "")
	if exit != 1 {
		t.Errorf("exit code %d", exit)
	}
}

func TestDoctorChecksRoles(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	const about, db = `{"couchdb":"Welcome","version":"3.5.2"}`, `{"db_name":"results"}`
	session := func(name, roles string) string {
		return `{"ok":true,"userCtx":{"name":` + name + `,"roles":[` + roles + `]}}`
	}
	closed := `{"admins":{"roles":["_admin"]},"members":{"roles":["workers"]}}`
	for name, tc := range map[string]struct {
		answers                 map[string]string
		check, state, found, do string
	}{
		"lends its administrator": {map[string]string{"/": about, "/_session": session(`"sidecar"`, `"_admin"`)}, "couchdb: login", "warning", "administrator credentials for its workers' requests", "deploy/couchdb"},
		"a user of its own":       {map[string]string{"/": about, "/_session": session(`"sidecar"`, `"fencerider"`)}, "couchdb: login", "ok", "as sidecar", ""},
		"admin party":             {map[string]string{"/": about, "/_session": session("null", `"_admin"`)}, "couchdb: login", "failed", "anonymous users", "administrator"},
		"nobody":                  {map[string]string{"/": about, "/_session": session("null", "")}, "couchdb: login", "failed", "no CouchDB credentials", "COUCHDB_URL"},
		"members":                 {map[string]string{"/": about, "/_session": session(`"sidecar"`, ""), "/results": db, "/results/_security": closed}, "couchdb: database results: members", "ok", "1 roles", ""},
	} {
		t.Run(name, func(t *testing.T) {
			by, _ := harness.Doctor(w, []string{"FENCERIDER_COUCHDB_URL=" + harness.FakeCouchDB(t, tc.answers), "FENCERIDER_REGISTRY=off", "FENCERIDER_COUCH_LOGIN=sidecar"}, "--database", "results")
			harness.AssertFinding(t, by, tc.check, tc.state, tc.found, tc.do)
		})
	}
	// The worker can log in to CouchDB directly. Once the database has a guard, and once it has none.
	url := harness.FakeCouchDB(t, map[string]string{"/": about, "/_session": session(`"worker"`, `"workers"`), "/results": db})
	by, _ := harness.Doctor(w, nil, "--database", "results", "--worker-couchdb-url", url)
	harness.AssertFinding(t, by, "going round: couchdb: results", "failed", "no up-to-date guard", "guard install results")
	w.Direct(http.MethodGet, "", "", http.StatusOK)
	out, err := w.Command(nil, "guard", "install", w.DB).CombinedOutput()
	require.NoError(t, err, "%s", out)
	url = harness.FakeCouchDB(t, map[string]string{"/": about, "/_session": session(`"worker"`, `"workers"`), "/" + w.DB: db})
	by, _ = harness.Doctor(w, nil, "--database", w.DB, "--worker-couchdb-url", url)
	harness.AssertFinding(t, by, "going round: couchdb: "+w.DB, "ok", "the guard refuses", "")
	harness.AssertFinding(t, by, "couchdb: database "+w.DB+": guard", "ok", "installed", "")
}
