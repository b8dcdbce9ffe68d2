package cli

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/audit"
)

// testPepper is that of the tests' keys.
const testPepper = "pepper-marker-pepper-marker-pepper"

// keyEnviron are the settings of commands on keys, in a directory of their own.
func keyEnviron(t *testing.T) (env []string, keys, events string) {
	t.Helper()
	dir := t.TempDir()
	keys, events = filepath.Join(dir, "keys", "keys.json"), filepath.Join(dir, "audit.log")
	return []string{"FENCERIDER_API_KEYS_FILE=" + keys, "FENCERIDER_API_PEPPER=" + testPepper, "FENCERIDER_AUDIT_FILE=" + events}, keys, events
}

// makeKey makes a key as a person would and returns its id and its text.
func makeKey(t *testing.T, env []string, principal string, args ...string) (id, text string) {
	t.Helper()
	code, out, errs := exec(t, env, append([]string{"key", "create", "--principal", principal, "--client", "test"}, args...)...)
	require.Equal(t, exitOK, code, "%s %s", out, errs)
	require.Equal(t, 1, strings.Count(out, "\n"), "%s %s", out, errs)
	require.True(t, strings.HasPrefix(out, "star_sk_v1_key_"), "%q has the wrong beginning: %s", out, errs)
	text = strings.TrimSpace(out)
	return text[len("star_sk_v1_"):strings.LastIndexByte(text, '_')], text
}

// readFile reads a file.
func readFile(t *testing.T, path string) string {
	t.Helper()
	b, err := os.ReadFile(path)
	require.NoError(t, err)
	return string(b)
}

// readAuditEvents are the events of an audit file.
func readAuditEvents(t *testing.T, path string) []audit.Event {
	t.Helper()
	var out []audit.Event
	for line := range strings.Lines(readFile(t, path)) {
		var e audit.Event
		require.NoError(t, json.Unmarshal([]byte(line), &e), line)
		out = append(out, e)
	}
	return out
}

func TestKeyIsShownOnceAndKeptAsAHash(t *testing.T) {
	env, keys, events := keyEnviron(t)
	id, text := makeKey(t, env, "scheduler", "--may", "targets:lease", "--may", "targets:read", "--allow", "tenant-main:program-a:*:ns/*", "--deny", "*:*:*:ns/secret", "--note", "for tests")
	secret := text[strings.LastIndexByte(text, '_')+1:]
	for _, path := range []string{keys, events} {
		if fi, err := os.Stat(path); assert.NoError(t, err, path) {
			assert.Equal(t, os.FileMode(0o600), fi.Mode().Perm(), "the mode of %s", path)
		}
		if s := readFile(t, path); strings.Contains(s, secret) || strings.Contains(s, testPepper) {
			t.Errorf("%s holds a secret", path)
		}
	}
	code, out, errs := exec(t, env, "key", "list")
	require.Equal(t, exitOK, code, "%s %s", out, errs)
	require.NotContains(t, out+errs, secret, "%s %s", out, errs)
	lines := strings.Split(strings.TrimSpace(out), "\n")
	if assert.Len(t, lines, 2, out) {
		assert.Equal(t, "ID PRINCIPAL CLIENT STATE CAPABILITIES NOTE", strings.Join(strings.Fields(lines[0]), " "), out)
		assert.Equal(t, id+" scheduler test active targets:lease, targets:read for tests", strings.Join(strings.Fields(lines[1]), " "), out)
	}
	e := readAuditEvents(t, events)
	if len(e) != 1 || e[0].EventType != audit.TypeKey || e[0].Code != leaseclient.CodeKeyCreated || e[0].CredentialID != id ||
		e[0].PrincipalID != "scheduler" || e[0].PrincipalClass != audit.ClassOperator {
		t.Errorf("recorded %+v", e)
	}
}

func TestRevocationOfAKeyIsListedAndRecordedWithItsReason(t *testing.T) {
	env, _, events := keyEnviron(t)
	id, _ := makeKey(t, env, "scheduler")
	other, _ := makeKey(t, env, "worker", "--valid", "-1s")
	code, out, errs := exec(t, env, "key", "revoke", id, "--reason", "it was lost")
	require.Equal(t, exitOK, code, "%s %s", out, errs)
	require.Contains(t, out, "revoked API key "+id, errs)
	_, out, _ = exec(t, env, "key", "list")
	for line := range strings.Lines(out) {
		if strings.HasPrefix(line, id) {
			assert.Contains(t, line, " revoked ")
		}
		if strings.HasPrefix(line, other) {
			assert.Contains(t, line, " expired ")
		}
	}
	e := readAuditEvents(t, events)
	if last := e[len(e)-1]; len(e) != 3 || last.Code != leaseclient.CodeKeyRevoked || last.CredentialID != id || last.Reason != "it was lost" {
		t.Errorf("recorded %+v", e)
	}
	if code, _, errs := exec(t, env, "key", "revoke", id); code != exitOK {
		t.Errorf("a second time: %d %s", code, errs)
	}
}

func TestInvalidKeyCommandsChangeNothing(t *testing.T) {
	env, keys, _ := keyEnviron(t)
	makeKey(t, env, "scheduler")
	before := readFile(t, keys)
	create := func(more ...string) []string {
		return append([]string{"key", "create", "--principal", "p", "--client", "c"}, more...)
	}
	without := func(name string) []string {
		var out []string
		for _, kv := range env {
			if !strings.HasPrefix(kv, name) {
				out = append(out, kv)
			}
		}
		return out
	}
	for _, tc := range []struct {
		env  []string
		args []string
		want string
	}{
		{env, []string{"key", "create", "--client", "c"}, "principal_id"}, {env, []string{"key", "create", "--principal", "p"}, "client_id"},
		{env, create("--may", "everything"), "capabilities"}, {env, create("--allow", "a:b:c"), "--allow must have the form"}, {env, create("--deny", "x"), "--deny must have the form"},
		{env, create("--deny", "*:*:*:ns/https://a"), "never match"}, {env, create("--allow", "${T}:*:*:*"), "never match"},
		{env, create("--allow", "A:*:*:*"), "must be lowercase"}, {env, create("--allow", "*:*:*:x"), "target"}, {env, create("--allow", "*a:*:*:*"), "only at the end"},
		{env, create("--note", "a\nb"), "note"}, {env, create("extra"), "extra"}, {env, []string{"key", "revoke"}, "an API key ID"},
		{env, []string{"key", "revoke", "key_unknown"}, "no API key has that ID"}, {env, []string{"key", "revoke", "x", "--reason", "a\nb"}, "reason"},
		{without("FENCERIDER_API_KEYS_FILE"), create(), "only one of them is set"}, {without("FENCERIDER_API_PEPPER"), create(), "only one of them is set"},
		{append(without("FENCERIDER_API_PEPPER"), "FENCERIDER_API_PEPPER=short"), create(), "32 bytes"},
		// What cannot be recorded is not done.
		{append(without("FENCERIDER_AUDIT_FILE"), "FENCERIDER_AUDIT_FILE=/nowhere/audit.log"), create(), "audit file"},
		{append(without("FENCERIDER_AUDIT_FILE"), "FENCERIDER_AUDIT_FILE=/nowhere/audit.log"), []string{"key", "revoke", "x"}, "audit file"},
	} {
		code, out, errs := exec(t, tc.env, tc.args...)
		assert.Equal(t, exitUsage, code, "%v: %s %s", tc.args, out, errs)
		assert.Contains(t, errs, tc.want, "%v: %s", tc.args, out)
		assert.NotContains(t, out+errs, testPepper, "%v: %s %s", tc.args, out, errs)
		assert.NotContains(t, out, "star_sk", "%v: %s", tc.args, errs)
	}
	if readFile(t, keys) != before {
		t.Error("the file of keys has changed")
	}
	require.NoError(t, os.Chmod(keys, 0o640))
	if code, _, errs := exec(t, env, "key", "list"); code != exitUsage || !strings.Contains(errs, "0640") {
		t.Errorf("a file that others can read: %d %s", code, errs)
	}
}
