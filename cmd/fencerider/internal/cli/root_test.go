package cli

import (
	"bytes"
	"context"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/starintel/fencerider/cmd/fencerider/internal/app"
	"github.com/starintel/fencerider/config"
	"github.com/starintel/fencerider/fence/policy"
)

// exec runs a command as a person would.
func exec(t *testing.T, environ []string, args ...string) (int, string, string) {
	t.Helper()
	var out, errs bytes.Buffer
	code := execute(t.Context(), args, environ, &out, &errs)
	return code, out.String(), errs.String()
}

func TestUsage(t *testing.T) {
	for _, tc := range []struct {
		args []string
		code int
		want string
	}{
		{[]string{"--help"}, exitOK, "run"},
		{[]string{"version"}, exitOK, "fencerider "},
		{[]string{"--version"}, exitOK, "fencerider "},
		{[]string{"config", "--table"}, exitOK, "FENCERIDER_VALKEY_URL"},
		{[]string{"config", "--example"}, exitOK, "#FENCERIDER_VALKEY_URL="},
		{[]string{"run", "--nonsense"}, exitUsage, "nonsense"},
		{[]string{"run", "extra"}, exitUsage, "extra"},
		{[]string{"run"}, exitUsage, "FENCERIDER_VALKEY_URL: is not set"},
		{[]string{"policy", "check"}, exitUsage, "exactly one policy file"},
		{[]string{"statsu"}, exitUsage, `has no command "statsu", did you mean status`},
		{[]string{"abort", "order-7"}, exitUsage, "has no command \"abort\"; run `fencerider why KEY`"},
		{[]string{"cancel"}, exitUsage, "exactly one key"},
		{[]string{"cancel", "order-7", "--job", "d1", "--reason", "it", "hangs"}, exitUsage, "if the reason has several words, quote it"},
		{[]string{"cancel", "order-7", "--id", "d1"}, exitUsage, "use --job to specify a job's ID or digest"},
		{[]string{"cancel", "--target", "order-7"}, exitUsage, "fencerider cancel KEY"},
		{[]string{"failures", "--job", "d1"}, exitUsage, "use --id to specify a job's ID"},
		{[]string{"why", "--id", "d1"}, exitUsage, "fencerider why ID"},
		{[]string{"cancel", "order-7", "--job", "d1"}, exitUsage, "--reason is required"},
		{[]string{"cancel", "order-7", "--job", "d1", "--reason", "stuck", "--wait", "1h"}, exitUsage, "at most 30m"},
		{[]string{"cancel", "order-7", "--job", "d1", "--reason", "stuck", "--rabbitmq-password-file", "f"}, exitUsage, "requires --rabbitmq-management-url"},
		{[]string{"cancel", "order-7", "--job", "d1", "--reason", "stuck"}, exitUsage, "FENCERIDER_VALKEY_URL: is not set"},
		{[]string{"key", "revoek", "key_1"}, exitUsage, `has no command "revoek", did you mean revoke`},
		{[]string{"suggest"}, exitUsage, `has no command "suggest", did you mean "policy suggest"?`},
		{[]string{"suggest", "--key", "order_id"}, exitUsage, `did you mean "policy suggest"?`},
		{[]string{"dev", "celery", "-A", "tasks"}, exitUsage, "flag: 'A' in -A; put -- before the worker's command: fencerider dev [flags] -- celery [arguments]"},
		{[]string{"exec", "--policy", "p", "./worker", "--fast"}, exitUsage, "fencerider exec [flags] -- ./worker [arguments]"},
		{[]string{"follow", "node", "-e", "1"}, exitUsage, "fencerider follow [flags] -- node [arguments]"},
		{[]string{"dev", "--nonsense", "--", "./worker"}, exitUsage, "unknown flag: --nonsense\n"},
		{[]string{"dev", "--key", "order_id", "--", "./worker"}, exitUsage, "`fencerider policy suggest --key NAME`"},
		{[]string{"run", "--key=order_id"}, exitUsage, "`fencerider policy suggest --key NAME`"},
		{[]string{"status", "--key", "order_id"}, exitUsage, "unknown flag: --key\n"},
		{[]string{"key"}, exitOK, "revoke "},
		{[]string{"worker-token", "extra"}, exitUsage, "extra"},
		{[]string{"policy", "check", "/nowhere"}, exitUsage, "no such file"},
	} {
		code, out, errs := exec(t, nil, tc.args...)
		if code != tc.code || !strings.Contains(out+errs, tc.want) {
			t.Errorf("%v: code %d, %s%s", tc.args, code, out, errs)
		}
	}
}

func TestDoctorTakesThePolicyOfItsFlag(t *testing.T) {
	couch := httptest.NewServer(http.NotFoundHandler())
	t.Cleanup(couch.Close)
	dir := t.TempDir()
	environ := []string{"FENCERIDER_VALKEY_URL=unix://" + dir + "/none", "FENCERIDER_COUCHDB_URL=" + couch.URL, "FENCERIDER_SOCKET_DIR=" + dir}
	code, out, errs := exec(t, environ, "doctor", "--policy", dir+"/missing.yaml")
	assert.NotEqual(t, exitOK, code, "%s %s", out, errs)
	assert.Contains(t, out+errs, "missing.yaml", "%d %s %s", code, out, errs)
}

func TestFailedOutputWriteIsAFailure(t *testing.T) {
	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	require.NoError(t, err)
	t.Cleanup(func() { _ = full.Close() })
	var errs strings.Builder
	code := execute(t.Context(), []string{"config", "--example"}, nil, full, &errs)
	assert.Equal(t, exitFailure, code)
	assert.Contains(t, errs.String(), "no space left")
}

func TestConfigHidesSecrets(t *testing.T) {
	env := []string{"FENCERIDER_VALKEY_URL=valkey://u:hunter2@127.0.0.1:1", "FENCERIDER_AMQP_URL=amqp://u:hunter2@127.0.0.1:1/", "FENCERIDER_REGISTRY=off", "FENCERIDER_VALKEY_PASSWORD=hunter2"}
	for _, args := range [][]string{{"config"}, {"config", "--json"}} {
		code, out, errs := exec(t, env, args...)
		assert.Equal(t, exitOK, code, "%v: %s %s", args, out, errs)
		assert.NotContains(t, out+errs, "hunter2", "%v: %s %s", args, out, errs)
		assert.Contains(t, out, "127.0.0.1:1", "%v: %s", args, errs)
	}
}

func TestUnreachableStoreHasItsOwnExitCode(t *testing.T) {
	env := []string{"FENCERIDER_VALKEY_URL=valkey://u:hunter2@127.0.0.1:1", "FENCERIDER_AMQP_URL=amqp://127.0.0.1:1/", "FENCERIDER_REGISTRY=off"}
	code, out, errs := exec(t, env, "init")
	assert.Equal(t, exitUnavailable, code, "%s %s", out, errs)
	assert.Contains(t, errs, "cannot create the namespace", out)
	assert.NotContains(t, out+errs, "hunter2", "%s %s", out, errs)
}

// TestAnInterruptedDoctorSaysNothing: what it did not get to would look like a failure.
func TestAnInterruptedDoctorSaysNothing(t *testing.T) {
	env := []string{"FENCERIDER_VALKEY_URL=valkey://127.0.0.1:1", "FENCERIDER_AMQP_URL=amqp://127.0.0.1:1/", "FENCERIDER_REGISTRY=off"}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	var out, errs strings.Builder
	if code := execute(ctx, []string{"doctor"}, env, &out, &errs); code != exitInterrupted || out.String() != "" {
		t.Errorf("an interrupted doctor ends with %d and prints %s%s", code, out.String(), errs.String())
	}
}

func TestPolicyCheck(t *testing.T) {
	write := func(text string) string {
		p := filepath.Join(t.TempDir(), "policy.yaml")
		require.NoError(t, os.WriteFile(p, []byte(text), 0o600))
		return p
	}
	code, out, _ := exec(t, nil, "policy", "check", write(strings.Replace(explainPolicyYAML, "{doc.target_id}", "doc.target_id", 1)))
	if code != exitOK || !strings.Contains(out, `warning: line 8: couch.rules[1].identity.target_id: "doc.target_id" is a constant`) {
		t.Errorf("a source without braces: %d, %s", code, out)
	}
	code, out, _ = exec(t, nil, "policy", "check", write("version: 1\ncouch: {unmatched: pass}\n"))
	assert.Equal(t, exitOK, code, out)
	assert.Contains(t, out, "is valid")
	assert.Contains(t, out, "unprotected: couch.unmatched: pass")
	code, out, _ = exec(t, nil, "policy", "schema")
	assert.Equal(t, exitOK, code, out)
	assert.Equal(t, string(policy.Schema()), out)
	bad := write("version: 1\ncouhc: {}\n")
	code, _, errs := exec(t, nil, "policy", "check", bad)
	assert.Equal(t, exitUsage, code, errs)
	assert.Contains(t, errs, `line 2: unknown field "couhc" (did you mean "couch"?)`)
	env := []string{"FENCERIDER_VALKEY_URL=valkey://127.0.0.1:1", "FENCERIDER_AMQP_URL=amqp://127.0.0.1:1/", "FENCERIDER_REGISTRY=off", "FENCERIDER_POLICY_FILE=" + bad}
	if code, _, errs := exec(t, env, "run"); code != exitUsage || !strings.Contains(errs, "couhc") {
		t.Errorf("run with a bad policy: %d %s", code, errs)
	}
}

func TestLogFormats(t *testing.T) {
	for format, want := range map[string]string{"json": `{"level":"info"`, "auto": `{"level":"info"`, "console": "INFO\thello"} {
		var out strings.Builder
		log, level := newLogger(&config.Config{LogLevel: "info", LogFormat: format}, &out)
		log.Debug("not yet")
		log.Info("hello")
		level.SetLevel(zap.DebugLevel)
		log.Debug("now")
		got := out.String()
		assert.Contains(t, got, want, format)
		assert.NotContains(t, got, "not yet", format)
		assert.Contains(t, got, "now", format)
	}
}

func TestConfiguredOperationClassMustBeAllowed(t *testing.T) {
	environ := []string{
		"FENCERIDER_VALKEY_URL=valkey://127.0.0.1:1", "FENCERIDER_COUCHDB_URL=http://127.0.0.1:1", "FENCERIDER_LEASE_TENANT_ID=t", "FENCERIDER_LEASE_PROGRAM_ID=p",
		"FENCERIDER_LEASE_TARGET_NAMESPACE=n", "FENCERIDER_LEASE_TARGET_ID=x", "FENCERIDER_LEASE_ACTOR_NAME=a", "FENCERIDER_LEASE_OPERATION_CLASS=nightly",
	}
	for _, command := range []string{"config", "doctor"} {
		code, _, errs := exec(t, environ, command)
		assert.Equal(t, exitUsage, code, "%s: %s", command, errs)
		assert.Contains(t, errs, "FENCERIDER_OPERATION_CLASSES", command)
	}
	for classes, known := range map[string]bool{"default": false, "default,nightly": true} {
		_, err := app.LoadRunnable(append(environ, "FENCERIDER_OPERATION_CLASSES="+classes))
		if assert.Equal(t, known, err == nil, "%s: %v", classes, err) {
			if err != nil {
				assert.ErrorContains(t, err, "FENCERIDER_OPERATION_CLASSES", classes)
			}
		}
	}
}

func TestPolicyCheckSaysWhenAllWritesOfAKindAreRefused(t *testing.T) {
	const jobs = `acks: [{queue: q, identity: {target_id: "{body.id}"}, acquire: on_delivery, retry_and_reply: with_job}]`
	for text, want := range map[string][]string{
		"rabbit: {unmatched: pass, " + jobs + "}":                                    {"all document writes"},
		"couch: {rules: [{database: d, lease: in_hand}]}":                            {"all published messages"},
		"rabbit: {" + jobs + "}":                                                     {"all document writes", "all published messages except jobs' retry messages and replies"},
		"couch: {unmatched: pass}\nrabbit: {rules: [{exchange: e, lease: in_hand}]}": nil,
	} {
		file := filepath.Join(t.TempDir(), "policy.yaml")
		require.NoError(t, os.WriteFile(file, []byte("version: 2\n"+text), 0o600))
		code, out, errs := exec(t, nil, "policy", "check", file)
		require.Equal(t, exitOK, code, errs)

		assert.Equal(t, len(want), strings.Count(out, "refuses: "), out)
		for _, which := range want {
			assert.Contains(t, out, "refuses: "+which+";")
		}
	}
}
