package harness

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"net/url"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// Finding is one result of `fencerider doctor`.
type Finding struct{ Check, State, Found, Do string }

// Doctor runs the command and returns the findings by check, and the exit code.
func Doctor(w *World, more []string, flags ...string) (map[string]Finding, int) {
	w.T.Helper()
	cmd := w.Command(append([]string{"FENCERIDER_SOCKET_DIR=" + w.T.TempDir(), "FENCERIDER_AUDIT_FILE=" + filepath.Join(w.T.TempDir(), "audit.log")}, more...), append([]string{"doctor", "--json"}, flags...)...)
	out, err := cmd.Output()
	var fs []Finding
	if json.Unmarshal(out, &fs) != nil {
		w.T.Fatalf("doctor: %v %s", err, out)
	}
	by := map[string]Finding{}
	for _, f := range fs {
		by[f.Check] = f
		for _, u := range []*url.URL{w.Valkey, w.Couch, w.AMQP} {
			if p, ok := u.User.Password(); ok && len(p) > 5 && strings.Contains(f.Found+f.Do, p) {
				w.T.Errorf("a password is shown: %+v", f)
			}
		}
	}
	return by, cmd.ProcessState.ExitCode()
}

// AssertFinding checks the state of a check, and that its finding and its remedy contain the given words.
func AssertFinding(t *testing.T, by map[string]Finding, check, state, found, do string) {
	t.Helper()
	if f := by[check]; f.State != state || !strings.Contains(f.Found, found) || !strings.Contains(f.Do, do) || (state == "ok") != (f.Do == "") && state != "not checked" {
		t.Errorf("%s: %+v, want %s %q %q", check, f, state, found, do)
	}
}

// WithCredentials returns a URL with another user and password.
func WithCredentials(u *url.URL, user, password string) string {
	out := *u
	out.User = url.UserPassword(user, password)
	return out.String()
}

// FakeCouchDB starts a server with fixed answers by path, and returns its URL. Tests use it for
// users and databases that the real server may not have.
func FakeCouchDB(t *testing.T, answers map[string]string) string {
	t.Helper()
	srv := httptest.NewServer(http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		text, ok := answers[r.URL.Path]
		if _, users := answers["/_session"]; !users && r.URL.Path != "/" {
			rw.WriteHeader(http.StatusUnauthorized)
			text, ok = `{"error":"unauthorized","reason":"Name or password is incorrect."}`, true
		}
		if !ok {
			rw.WriteHeader(http.StatusNotFound)
			text = `{"error":"not_found","reason":"missing"}`
		}
		_, _ = rw.Write([]byte(text))
	}))
	t.Cleanup(srv.Close)
	u, err := url.Parse(srv.URL)
	require.NoError(t, err)
	return WithCredentials(u, "sidecar", "password")
}
