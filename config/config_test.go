package config

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// minimalEnv is an environment that is just enough.
func minimalEnv(more ...string) []string {
	return append([]string{"HOME=/x", Prefix + "VALKEY_URL=valkey://u:hunter2@127.0.0.1:6379", Prefix + "AMQP_URL=amqp://u:hunter2@127.0.0.1/", Prefix + "REGISTRY=off"}, more...)
}

func TestLoadDefaults(t *testing.T) {
	c, err := Load(minimalEnv())
	require.NoError(t, err)
	assert.Equal(t, 5*time.Second, c.ArrivalBound, "%+v", c)
	assert.Equal(t, "fencerider", c.Namespace, "%+v", c)
	assert.Equal(t, "127.0.0.1:5984", c.CouchListen, "%+v", c)
	assert.Equal(t, 10_000, c.LogMaxEntries, "%+v", c)
	assert.Len(t, c.OperationClasses, 1, "%+v", c)
	assert.Equal(t, "stay", c.LeaseOnLoss, "%+v", c)
	if pw, _ := c.ValkeyURL.Get().User.Password(); pw != "hunter2" {
		t.Error("the password is gone")
	}
}

func TestAuditDatabaseMayBeWrittenAsInAURL(t *testing.T) {
	for value, want := range map[string]string{"audit": "audit", "/audit/": "audit", "team%2Faudit": "team/audit", "a%b": "a%b"} {
		c, err := Load(minimalEnv(Prefix+"COUCHDB_URL=http://127.0.0.1:1", Prefix+"AUDIT_DATABASE="+value))
		require.NoError(t, err, "the value %s", value)
		assert.Equal(t, want, c.AuditDatabase, "the database of the value %s", value)
	}
}

func TestSecretsAreNeverPrinted(t *testing.T) {
	c, err := Load(minimalEnv(Prefix + "VALKEY_PASSWORD=hunter2"))
	require.NoError(t, err)
	j, err := c.JSON()
	require.NoError(t, err)
	raw, err := json.Marshal(c)
	require.NoError(t, err)
	for _, s := range []string{c.Effective(), string(j), string(raw), fmt.Sprint(c), fmt.Sprintf("%+v %#v %s", *c, *c, c.ValkeyPassword)} {
		if strings.Contains(s, "hunter2") {
			t.Errorf("shown: %s", s)
		}
	}
	if c.ValkeyPassword.Reveal() != "hunter2" {
		t.Error("the secret is gone")
	}
	_, err = Load(minimalEnv(Prefix+"COUCHDB_URL=://hunter2", Prefix+"VALKEY_URL=hunter2"))
	if assert.Error(t, err) {
		assert.NotContains(t, err.Error(), "hunter2", "%v", err)
	}
}

func TestLoadRefuses(t *testing.T) {
	for _, tc := range []struct {
		env  []string
		want string
	}{
		{nil, "VALKEY_URL: is not set"},
		{[]string{Prefix + "VALKEY_URL=valkey://x"}, "no server to proxy"},
		{[]string{"AMQP_URL=amqp://x"}, "FENCERIDER_AMQP_URL: is not set; set it to the URL in AMQP_URL"},
		{[]string{Prefix + "VALKEY_URL=valkey://x", "COUCHDB_URL=http://x"}, "FENCERIDER_COUCHDB_URL: is not set; set it to the URL in COUCHDB_URL"},
		{minimalEnv(Prefix + "VALKEY_ULR=x"), "did you mean FENCERIDER_VALKEY_URL?"},
		{minimalEnv(Prefix + "SOMETHING_ELSE_ENTIRELY=x"), "is not a setting"},
		{minimalEnv(Prefix + "ARRIVAL_BOUND=soon"), "ARRIVAL_BOUND: must be a duration"},
		{minimalEnv(Prefix + "ARRIVAL_BOUND=2h"), "ARRIVAL_BOUND: must be between 100ms and 60s"},
		{minimalEnv(Prefix + "LOG_MAX_ENTRIES=many"), "LOG_MAX_ENTRIES: must be a number"},
		{minimalEnv(Prefix + "LEASE_ON_LOSS=perhaps"), "LEASE_ON_LOSS: must be stay, exit or reacquire"},
		{minimalEnv(Prefix + "WORKER_PASSWORD="), "WORKER_PASSWORD: is empty"},
		{minimalEnv(Prefix + "LEASE_TTL=10m"), "LEASE_TTL: must not be longer than FENCERIDER_TTL_MAX"},
		{minimalEnv(Prefix + "LEASE_TTL=500ms"), "LEASE_TTL: must be longer than FENCERIDER_TTL_MIN"},
		{minimalEnv(Prefix + "JOB_TIMEOUT=1s"), "JOB_TIMEOUT: must be longer than FENCERIDER_TTL_MIN"},
		{minimalEnv(Prefix + "LEASE_MAX_LIFETIME=48h"), "LEASE_MAX_LIFETIME: must not be longer than FENCERIDER_MAX_LIFETIME_CEILING"},
		{minimalEnv(Prefix + "LEND_HOLD=1s"), "LEND_HOLD: must be longer than FENCERIDER_TTL_MIN"},
		{minimalEnv(Prefix + "DRAIN_TIMEOUT=30s"), "DRAIN_TIMEOUT: must not be longer than FENCERIDER_SHUTDOWN_TIMEOUT"},
		{minimalEnv(Prefix + "LEASE_ON_LOSS_CONSUMERS=drop"), "LEASE_ON_LOSS_CONSUMERS: must be keep or stop"},
		{minimalEnv(Prefix + "MODE=off"), "MODE: must be enforce or observe"},
		{minimalEnv(Prefix + "LEASE_ON_CONFLICT=stay"), "LEASE_ON_CONFLICT: must be wait or exit"},
		{minimalEnv(Prefix + "ALLOW_VOLATILE_STORE=perhaps"), "ALLOW_VOLATILE_STORE: must be true or false"},
		{minimalEnv(Prefix + "COUCHDB_URL=ftp://x"), `scheme "ftp"`},
		{minimalEnv(Prefix+"WORKER_UID=1000", Prefix+"WORKERS_FILE=workers.yaml"), "set each worker's uid in the file"},
		{minimalEnv(Prefix + "SOCKET_MODE=rw"), "SOCKET_MODE: must be an octal mode"},
		{minimalEnv(Prefix + "LOG_LEVEL=loud"), "LOG_LEVEL"},
		{minimalEnv(Prefix + "AMQP_LOGIN=root"), "AMQP_LOGIN: must be worker or sidecar"},
		{minimalEnv(Prefix + "COUCH_LOGIN=sidecar"), "COUCHDB_URL is not set"},
		{minimalEnv(Prefix+"COUCH_LOGIN=sidecar", Prefix+"COUCHDB_URL=http://name@host"), "missing the username or password"},
		{minimalEnv(Prefix+"COUCH_LOGIN=sidecar", Prefix+"COUCHDB_URL=http://name:pw@host", Prefix+"EXPOSE=couch"), "set FENCERIDER_WORKER_PASSWORD"},
		{minimalEnv(Prefix + "WORKER_PASSWORD=x"), "has no effect unless"},
		{minimalEnv(Prefix + "LOG_FORMAT=xml"), "LOG_FORMAT"},
		{minimalEnv(Prefix + "COUCH_LISTEN=0.0.0.0:5984"), "add couch to FENCERIDER_EXPOSE"},
		{minimalEnv(Prefix + "AMQP_LISTEN=:5672"), "add amqp to FENCERIDER_EXPOSE"},
		{minimalEnv(Prefix+"ADMIN_LISTEN=10.0.0.1:9464", Prefix+"EXPOSE=couch,amqp"), "add admin to FENCERIDER_EXPOSE"},
		{minimalEnv(Prefix + "EXPOSE=api"), "must be couch, amqp or admin"},
		{minimalEnv(Prefix + "COUCH_LISTEN=5984"), "COUCH_LISTEN: must be an address"},
		{minimalEnv(Prefix+"TTL_DEFAULT=1s", Prefix+"TTL_MIN=2s"), "TTL_DEFAULT: must be longer"},
		{minimalEnv(Prefix + "VALKEY_CA_FILE=x"), "VALKEY_CA_FILE"},
		{minimalEnv(Prefix + "REGISTRY=maybe"), "REGISTRY: must be couchdb, off or trust-store"},
		{minimalEnv(Prefix + "REGISTRY=couchdb"), "neither FENCERIDER_REGISTRY_URL nor FENCERIDER_COUCHDB_URL is set"},
		{minimalEnv(Prefix + "REGISTRY_URL=http://x"), "REGISTRY is off"},
		{minimalEnv(Prefix + "REGISTRY_DATABASE=Upper"), "REGISTRY_DATABASE: must be a valid CouchDB database name"},
	} {
		_, err := Load(tc.env)
		if err == nil || !strings.Contains(err.Error(), tc.want) {
			t.Errorf("%v: %v, want %q", tc.env, err, tc.want)
		}
	}
	// Everything at once.
	_, err := Load(minimalEnv(Prefix+"LOG_LEVEL=loud", Prefix+"SOCKET_MODE=rw"))
	if assert.Error(t, err) {
		assert.Len(t, strings.Split(err.Error(), "\n"), 2, "%v", err)
	}
	_, err = Load(minimalEnv(Prefix+"TEST_X=1", Prefix+"SERVICE_HOST=1", Prefix+"PORT_80_TCP=x", Prefix+"PORT=x", Prefix+"NAMESPACE=", Prefix+"LEASE_ID=x", Prefix+"EXPOSE=couch,amqp,admin", Prefix+"COUCH_LISTEN=0.0.0.0:1", Prefix+"AMQP_LISTEN=[::]:2", Prefix+"ADMIN_LISTEN=off"))
	assert.NoError(t, err, "not ours")
}

func TestSecretsFromFiles(t *testing.T) {
	write := func(name, text string, mode os.FileMode) string {
		p := filepath.Join(t.TempDir(), name)
		require.NoError(t, os.WriteFile(p, []byte(text), 0o600))
		require.NoError(t, os.Chmod(p, mode))
		return p
	}
	v := Prefix + "VALKEY_PASSWORD"
	c, err := Load(minimalEnv(v + "_FILE=" + write("ok", "hunter2\n", 0o600)))
	require.NoError(t, err)
	require.Equal(t, "hunter2", c.ValkeyPassword.Reveal())
	for name, env := range map[string][]string{
		"open to all": {v + "_FILE=" + write("w", "x", 0o644)}, "missing": {v + "_FILE=/nowhere"}, "empty": {v + "_FILE=" + write("e", "\n", 0o600)},
		"directory": {v + "_FILE=" + t.TempDir()}, "both": {v + "=x", v + "_FILE=" + write("b", "x", 0o600)}, "large": {v + "_FILE=" + write("l", strings.Repeat("x", maxSecretFile+1), 0o600)},
	} {
		_, err := Load(minimalEnv(env...))
		assert.ErrorContains(t, err, v, name)
	}
}

func TestTableAndExampleAreComplete(t *testing.T) {
	for _, f := range fields() {
		if f.doc == "" || !strings.Contains(Table(), "`"+f.name+"`") || !strings.Contains(Example(), "#"+f.name+"=") {
			t.Errorf("%s is not documented", f.name)
		}
		if (f.min == "") != (f.max == "") {
			t.Errorf("%s has half a range", f.name)
		}
	}
}

// TestTableOfSettings holds the rows in docs/settings.md to the struct. The page groups them by subject.
func TestTableOfSettings(t *testing.T) {
	page, err := os.ReadFile("../docs/settings.md")
	require.NoError(t, err, "read the page of settings")
	row := regexp.MustCompile("(?m)^\\| `" + Prefix + ".*$")
	want := row.FindAllString(Table(), -1)
	require.Len(t, want, len(fields()), "the table must have a row for each setting")
	assert.ElementsMatch(t, want, row.FindAllString(string(page), -1),
		"docs/settings.md must have each row of `go run ./cmd/fencerider config --table` once, under its subject")
}
