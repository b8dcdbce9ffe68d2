package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/proxy/api"
)

// asCommand is set in the environment of a test binary that is to be the command itself.
const asCommand = "TEST_BINARY_IS_THE_COMMAND"

func TestMain(m *testing.M) {
	if os.Getenv(asCommand) != "" {
		Main()
		return
	}
	if os.Getenv(asHangupTarget) != "" {
		hangUpRepeatedly()
		return
	}
	goleak.VerifyTestMain(m)
}

// lockedBuffer is a buffer that is written and read at one time.
type lockedBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *lockedBuffer) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(b)
}

func (l *lockedBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

// testSidecar is a sidecar that runs, and the settings of commands that ask it.
type testSidecar struct {
	// local asks on the control socket, remote over TCP but for the key.
	local, remote []string
	keys, events  string
	logs          *lockedBuffer
}

// freeAddress is an address that nobody listens on.
func freeAddress(t *testing.T) string {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer ln.Close()
	return ln.Addr().String()
}

// startSidecar runs a sidecar, as `fencerider run` does, until the test ends.
func startSidecar(t *testing.T) *testSidecar {
	t.Helper()
	dir, err := os.MkdirTemp("", "fr") //nolint:usetesting // the path of a socket is short
	require.NoError(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	env, keys, events := keyEnviron(t)
	if _, _, errs := exec(t, env, "key", "create", "--principal", "nobody", "--client", "nobody"); errs == "" {
		t.Fatal("no key was made")
	}
	address := freeAddress(t)
	r := &testSidecar{keys: keys, events: events, logs: &lockedBuffer{}}
	r.local = append(env, "FENCERIDER_SOCKET_DIR="+dir)
	r.remote = append(env, "FENCERIDER_API_URL=http://"+address)
	all := append(r.local[:len(r.local):len(r.local)],
		"FENCERIDER_VALKEY_URL="+leasetest.Service(t, "FENCERIDER_TEST_VALKEY_URL"), "FENCERIDER_AMQP_URL="+leasetest.Service(t, "FENCERIDER_TEST_AMQP_URL"), "FENCERIDER_REGISTRY=off",
		"FENCERIDER_NAMESPACE=fencerider-"+strings.ReplaceAll(leaseclient.NewID("t"), "_", "-"), "FENCERIDER_AMQP_LISTEN=127.0.0.1:0", "FENCERIDER_ADMIN_LISTEN=off",
		"FENCERIDER_API_LISTEN="+address, "FENCERIDER_LEASE_TENANT_ID=tenant-main", "FENCERIDER_LEASE_PROGRAM_ID=program-a", "FENCERIDER_LEASE_TARGET_NAMESPACE=ns",
		"FENCERIDER_LEASE_ACTOR_NAME=actor", "FENCERIDER_DRAIN_TIMEOUT=100ms", "FENCERIDER_SHUTDOWN_TIMEOUT=2s",
	)
	if code, _, errs := exec(t, all, "init", "--shards", "4"); code != exitOK {
		t.Fatalf("init: %d %s", code, errs)
	}
	ctx, stop := context.WithCancel(context.Background())
	ended := make(chan int, 1)
	go func() { ended <- execute(ctx, []string{"run"}, all, r.logs, r.logs) }()
	t.Cleanup(func() {
		stop()
		if code := <-ended; code != exitOK {
			t.Errorf("the sidecar ended with %d: %s", code, r.logs)
		}
	})
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	limit := time.After(20 * time.Second)
	for {
		one, _, _ := exec(t, r.local, "lease", "list")
		c, err := net.Dial("tcp", address)
		if err == nil {
			_ = c.Close()
		}
		if one == exitOK && err == nil {
			return r
		}
		select {
		case <-tick.C:
		case code := <-ended:
			ended <- code
			t.Fatalf("the sidecar has ended with %d: %s", code, r.logs)
		case <-limit:
			t.Fatalf("the sidecar does not come up: %s", r.logs)
		}
	}
}

// envWithKey are the settings of a new principal over TCP.
func (r *testSidecar) envWithKey(t *testing.T, principal string, may ...string) []string {
	t.Helper()
	args := []string{"--allow", "*:*:*:*"}
	for _, m := range may {
		args = append(args, "--may", m)
	}
	_, text := makeKey(t, r.remote, principal, args...)
	return append(r.remote[:len(r.remote):len(r.remote)], "FENCERIDER_API_KEY="+text)
}

// runLeaseCommand runs a command of leases with --json and returns its answer.
func runLeaseCommand(t *testing.T, env []string, want int, args ...string) api.Success {
	t.Helper()
	code, out, errs := exec(t, env, append([]string{"lease", "--json"}, args...)...)
	var s api.Success
	if err := json.Unmarshal([]byte(out), &s); code != want || err != nil {
		t.Fatalf("%v: %d, want %d: %s%s", args, code, want, out, errs)
	}
	return s
}

// identityArgs name a lease of a target over TCP.
func identityArgs(target string) []string {
	return []string{"--tenant", "tenant-main", "--program", "program-a", "--namespace", "ns", "--target", target, "--actor", "actor"}
}

func TestLeaseCommandsOnTheControlSocket(t *testing.T) {
	r := startSidecar(t)
	code, out, errs := exec(t, r.local, "lease", "acquire", "--target", "x", "--ttl", "20s", "--metadata", `{"note":"n"}`, "--job-id", "job_9")
	require.Equal(t, exitOK, code, "%s %s", out, errs)
	require.Contains(t, out, "ns/x", errs)
	require.Contains(t, out, "active", errs)
	require.Empty(t, errs, out)
	l := runLeaseCommand(t, r.local, exitOK, "inspect", "--target", "x").Lease
	if l.TTLMillis != 20_000 || l.JobID != "job_9" || !strings.Contains(out, l.LeaseID) || !strings.Contains(out, l.InstanceID) {
		t.Errorf("%+v, shown %s", l, out)
	}
	for _, row := range []string{"lease", "state", "fencing token", "key", "tenant, program", "actor, workflow, class", "acquired", "expires", "instance", "execution"} {
		if !strings.Contains("\n"+out, "\n"+row+" ") {
			t.Errorf("no row %q in %s", row, out)
		}
	}
	s := runLeaseCommand(t, r.local, exitOK, "renew", l.LeaseID)
	assert.GreaterOrEqual(t, s.Lease.ExpiresAt, l.ExpiresAt, "%+v", s)
	assert.Equal(t, leaseclient.CodeRenewed, s.Code, "%+v", s)
	code, out, _ = exec(t, r.local, "lease", "list")
	lines := strings.Split(strings.TrimSpace(out), "\n")
	assert.Equal(t, exitOK, code, out)
	if assert.Len(t, lines, 2, out) {
		assert.Equal(t, "KEY ACTOR WORKFLOW CLASS TOKEN EXPIRES LEASE", strings.Join(strings.Fields(lines[0]), " "), out)
		assert.True(t, strings.HasPrefix(lines[1], "ns/x "), "%q has the wrong beginning: %s", lines[1], out)
		assert.True(t, strings.HasSuffix(lines[1], l.LeaseID), "%q has the wrong end: %s", lines[1], out)
	}
	s = runLeaseCommand(t, r.local, exitOK, "release", l.LeaseID)
	assert.Equal(t, leaseclient.StateReleased, s.Lease.State, "%+v", s)
	code, out, _ = exec(t, r.local, "lease", "history", "--target", "x")
	assert.Equal(t, exitOK, code, out)
	assert.True(t, strings.HasPrefix(out, "ENDED"), "%q has the wrong beginning", out)
	assert.Contains(t, out, "released")
	assert.Contains(t, out, l.LeaseID)
	code, out, errs = exec(t, r.local, "lease", "inspect", "--target", "x")
	assert.Equal(t, exitNotFound, code, "%s %s", out, errs)
	assert.Empty(t, out, errs)
	assert.Contains(t, errs, "lease_not_found", out)
}

func TestLeaseCommandsOverTCPPaginateAndInvalidate(t *testing.T) {
	r := startSidecar(t)
	worker, admin := r.envWithKey(t, "worker", "targets:lease", "targets:read"), r.envWithKey(t, "admin", "targets:read", "targets:force-release", "audit:read")
	leases := map[string]*api.Lease{}
	for _, target := range []string{"x", "y", "z"} {
		leases[target] = runLeaseCommand(t, worker, exitOK, append(identityArgs(target), "acquire", "--instance", "instance_1", "--request-id", "r_"+target)...).Lease
	}
	scope := []string{"list", "--tenant", "tenant-main", "--program", "program-a", "--limit", "2"}
	code, out, errs := exec(t, admin, append([]string{"lease"}, scope...)...)
	_, cursor, ok := strings.Cut(out, "next page: --cursor ")
	require.Equal(t, exitOK, code, "%s %s", out, errs)
	require.True(t, ok, "the list names no cursor: %s %s", out, errs)
	code, rest, errs := exec(t, admin, append([]string{"lease", "--json", "--url", strings.TrimPrefix(r.remote[len(r.remote)-1], "FENCERIDER_API_URL=")}, append(scope, "--cursor", strings.TrimSpace(cursor))...)...)
	assert.Equal(t, exitOK, code, "%s %s %s", out, rest, errs)
	assert.Equal(t, 3, strings.Count(out, "ns/")+strings.Count(rest, `"target_id"`), "%s %s %s", out, rest, errs)
	token := func(l *api.Lease) string { return jsonNumber(t, l.Token) }
	x, y := leases["x"], leases["y"]
	s := runLeaseCommand(t, worker, exitOK, "renew", x.LeaseID, "--token", token(x), "--instance", "instance_1")
	assert.Equal(t, leaseclient.CodeRenewed, s.Code, "%+v", s)
	s = runLeaseCommand(t, admin, exitOK, "force-release", x.LeaseID, "--token", token(x), "--reason", "stuck", "--drain", "1s")
	assert.Equal(t, leaseclient.StateReleased, s.Lease.State, "%+v", s)
	assert.True(t, *s.Drained, "*s.Drained is false: %+v", s)
	s = runLeaseCommand(t, admin, exitOK, "revoke", y.LeaseID, "--token", token(y), "--incident", "inc-1")
	assert.Equal(t, leaseclient.StateRevoked, s.Lease.State, "%+v", s)
	code, out, errs = exec(t, admin, append([]string{"lease", "history"}, identityArgs("y")...)...)
	assert.Equal(t, exitOK, code, "%s %s", out, errs)
	assert.Contains(t, out, "revoked", errs)
	assert.Contains(t, out, "admin", errs)
	assert.Contains(t, out, "inc-1", errs)
	// The lease is over; what a repetition shows says so.
	code, out, errs = exec(t, worker, append([]string{"lease", "acquire", "--instance", "instance_1", "--request-id", "r_y"}, identityArgs("y")...)...)
	assert.Equal(t, exitOK, code, "%s %s", out, errs)
	assert.Contains(t, out, "revoked", errs)
	var taken int
	for _, e := range readAuditEvents(t, r.events) {
		if e.EventType.Privileged() && e.PrincipalID == "admin" && e.Reason+e.IncidentID != "" {
			taken++
		}
	}
	if taken != 2 {
		t.Errorf("%d leases taken away are recorded", taken)
	}
}

// jsonNumber writes a number.
func jsonNumber(t *testing.T, n uint64) string {
	t.Helper()
	b, err := json.Marshal(n)
	require.NoError(t, err)
	return string(b)
}

func TestExitCodesOfLeaseCommandsTellWhatHappened(t *testing.T) {
	r := startSidecar(t)
	worker := r.envWithKey(t, "worker", "targets:lease")
	wrong := append(r.remote[:len(r.remote):len(r.remote)], "FENCERIDER_API_KEY=star_sk_v1_key_x_secretmarker")
	l := runLeaseCommand(t, worker, exitOK, append(identityArgs("x"), "acquire", "--instance", "instance_1", "--request-id", "r1")...).Lease
	token := jsonNumber(t, l.Token)
	for _, tc := range []struct {
		name string
		env  []string
		args []string
		code int
		want string
	}{
		{"done", r.local, []string{"list"}, exitOK, ""},
		{"malformed", r.local, []string{"acquire", "--target", "../x"}, exitUsage, "target_id: "},
		{"a member's flag", r.local, []string{"acquire", "--target", "../x"}, exitUsage, "set this field with --target"},
		{"idempotency conflict", worker, append(identityArgs("x"), "acquire", "--instance", "instance_1", "--request-id", "r1", "--ttl", "9s"), exitUsage, "idempotency_conflict"},
		{"default times", r.local, []string{"acquire", "--target", "z", "--ttl", "0s", "--max-lifetime", "0s", "--wait", "0s"}, exitOK, ""},
		{"no time to live", r.local, []string{"acquire", "--target", "y", "--ttl", "1us"}, exitUsage, "ttl_ms: out of range"},
		{"a URL", r.local, []string{"acquire", "--target", "https://a/"}, exitUsage, "{any:TEXT}"},
		{"metadata", r.local, []string{"acquire", "--target", "y", "--metadata", "[1]"}, exitUsage, "--metadata"},
		{"no lease id", r.local, []string{"renew"}, exitUsage, "a lease ID"}, {"argument", r.local, []string{"list", "x"}, exitUsage, "unexpected"},
		{"no key", r.remote, []string{"list"}, exitUsage, "requires an API key"}, {"address", worker, []string{"list", "--url", "ftp://x"}, exitUsage, "--url"},
		{"plain http elsewhere", worker, []string{"list", "--url", "http://192.0.2.1"}, exitUsage, "plain HTTP"},
		{"no reason", r.envWithKey(t, "admin", "targets:force-release"), []string{"revoke", l.LeaseID, "--token", token}, exitUsage, "reason"},
		{"no socket", r.local, []string{"list", "--socket", "/nowhere/control.sock"}, exitUnavailable, "cannot call the lease API"},
		{"nobody there", worker, []string{"list", "--url", "http://" + freeAddress(t)}, exitUnavailable, "cannot call the lease API"},
		{"held by somebody", r.local, []string{"acquire", "--target", "x"}, exitNoLease, "lease_conflict"},
		{"lost", worker, []string{"renew", l.LeaseID, "--token", "99", "--instance", "instance_1"}, exitLost, "lease_lost"},
		{"denied", worker, []string{"list", "--tenant", "t", "--program", "p"}, exitDenied, "access_denied"},
		{"bad key", wrong, []string{"list"}, exitDenied, "invalid_credential"},
		{"not on the socket", r.local, []string{"revoke", l.LeaseID, "--token", token, "--reason", "r"}, exitDenied, "API key"},
		{"not found", r.local, []string{"inspect", "--target", "nothing"}, exitNotFound, "lease_not_found"},
	} {
		code, out, errs := exec(t, tc.env, append([]string{"lease"}, tc.args...)...)
		if code != tc.code || !strings.Contains(errs, tc.want) || strings.Contains(out+errs, "secretmarker") {
			t.Errorf("%s: %d, want %d: %s%s", tc.name, code, tc.code, out, errs)
		}
		// With --json a failure that was answered is on the output too, as it came.
		if code == tc.code && strings.Contains(tc.want, "_") && !strings.Contains(tc.want, ": ") {
			_, out, _ := exec(t, tc.env, append([]string{"lease", "--json"}, tc.args...)...)
			var f api.Failure
			if err := json.Unmarshal([]byte(out), &f); err != nil || string(f.Code) != tc.want || f.Status != "error" {
				t.Errorf("%s as JSON: %s", tc.name, out)
			}
		}
	}
	s := runLeaseCommand(t, worker, exitOK, "renew", l.LeaseID, "--token", token, "--instance", "instance_1")
	assert.Equal(t, l.LeaseID, s.Lease.LeaseID, "%+v", s)
	if logs := r.logs.String(); strings.Contains(logs, "secretmarker") || strings.Contains(logs, testPepper) {
		t.Error("the log of the sidecar holds a secret")
	}
}

func TestMissingOrUnexpectedResponseIsOutcomeUnknownWithRequestID(t *testing.T) {
	hangUp := func(w http.ResponseWriter) {
		c, _, err := w.(http.Hijacker).Hijack()
		if err != nil {
			panic(err)
		}
		_ = c.Close()
	}
	for name, tc := range map[string]struct {
		answer func(w http.ResponseWriter)
		code   int
	}{
		"cut": {hangUp, exitOutcomeUnknown}, "not from a sidecar": {func(w http.ResponseWriter) { _, _ = w.Write([]byte("<html>")) }, exitOutcomeUnknown},
		"unknown": {func(w http.ResponseWriter) {
			api.WriteError(w, "corr_1", "r1", &leaseclient.Error{Code: leaseclient.CodeOutcomeUnknown})
		}, exitOutcomeUnknown},
		"no such route": {func(w http.ResponseWriter) {
			api.WriteError(w, "corr_1", "", &leaseclient.Error{Code: leaseclient.CodeRouteNotFound})
		}, exitFailure},
		"limited": {func(w http.ResponseWriter) {
			api.WriteError(w, "corr_1", "", &leaseclient.Error{Code: leaseclient.CodeRateLimited, RetryAfter: time.Second})
		}, exitUnavailable},
	} {
		srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { tc.answer(w) }))
		env := []string{"FENCERIDER_API_URL=" + srv.URL, "FENCERIDER_API_KEY=star_sk_v1_key_x_secretmarker"}
		code, out, errs := exec(t, env, "lease", "release", "lease_1", "--request-id", "request_mine")
		srv.Close()
		assert.Equal(t, tc.code, code, "%s: %s %s", name, out, errs)
		assert.NotContains(t, out+errs, "secretmarker", "%s: %s %s", name, out, errs)
		assert.Equal(t, code == exitOutcomeUnknown, strings.Contains(errs, "--request-id request_mine"), "%s: %s %s", name, out, errs)
	}
}

func TestTargetFlagTakesAnyText(t *testing.T) {
	r := startSidecar(t)
	for _, command := range [][]string{{"acquire"}, {"inspect"}, {"list", "--by", "target", "--namespace", "ns"}} {
		code, out, errs := exec(t, r.local, append(append([]string{"lease"}, command...), "--target", "{any:https://example.com/a}")...)
		assert.Equal(t, exitOK, code, "%v: %s %s", command, out, errs)
		assert.Contains(t, out, "ns/https-example.com-a-", "%v: %s", command, errs)
	}
}
