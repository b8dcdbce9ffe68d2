package operations

import (
	"bufio"
	"bytes"
	"encoding/json"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
)

// apiKeySettings returns the settings of a sidecar whose lease API accepts API keys.
func apiKeySettings(t *testing.T) []string {
	t.Helper()
	dir := t.TempDir()
	pepper := filepath.Join(dir, "pepper")
	require.NoError(t, os.WriteFile(pepper, []byte(strings.Repeat("p", 40)), 0o600))
	return []string{"FENCERIDER_API_KEYS_FILE=" + filepath.Join(dir, "keys.json"), "FENCERIDER_API_PEPPER_FILE=" + pepper}
}

// createKey creates an API key and returns its id and the key itself.
func createKey(w *harness.World, t *testing.T, settings []string, flags ...string) (id, key string) {
	t.Helper()
	cmd := w.Command(settings, append([]string{"key", "create", "--principal", "watcher", "--client", "test"}, flags...)...)
	var said bytes.Buffer
	cmd.Stderr = &said
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("key create: %v %s", err, &said)
	}
	name, _, _ := strings.Cut(strings.TrimPrefix(said.String(), "created API key "), " ")
	return name, strings.TrimSpace(string(out))
}

func TestEventsOverTCP(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	settings := apiKeySettings(t)
	id, good := createKey(w, t, settings, "--may", "targets:events", "--allow", "tenant:program:*:ns/a*")
	_, reader := createKey(w, t, settings, "--may", "targets:read", "--allow", "*:*:*:*")
	api := harness.FreeAddr(t)
	s := w.Start("guarded", append(settings, "FENCERIDER_API_LISTEN="+api)...)
	s.WaitReady()
	a1 := s.MustAcquire(`{"target_id":"a1","ttl_ms":60000}`)
	s.MustAcquire(`{"target_id":"b1","ttl_ms":60000}`)

	open := func(method, key string) *http.Response {
		t.Helper()
		r, err := http.NewRequest(method, "http://"+api+"/v1/events", nil)
		require.NoError(t, err)
		if key != "" {
			r.Header.Set("Authorization", "Bearer "+key)
		}
		res, err := http.DefaultClient.Do(r)
		require.NoError(t, err)
		t.Cleanup(func() { _ = res.Body.Close() })
		return res
	}
	for _, tc := range []struct {
		method, key, want string
		code              int
	}{
		{"GET", "", "invalid_credential", 401}, {"GET", "fr_nonsense", "invalid_credential", 401}, {"GET", reader, "access_denied", 403}, {"POST", good, "method_not_allowed", 405},
	} {
		res := open(tc.method, tc.key)
		b, err := io.ReadAll(res.Body)
		if assert.NoError(t, err, "%+v: %s", tc, b) {
			assert.Equal(t, tc.code, res.StatusCode, "%+v: %s", tc, b)
			assert.Contains(t, string(b), tc.want, "%+v", tc)
		}
	}
	res := open("GET", good)
	require.Equal(t, 200, res.StatusCode, "%v", res.Header)
	require.Equal(t, "text/event-stream", res.Header.Get("Content-Type"), "%v", res.Header)
	lines := bufio.NewScanner(res.Body)
	next := func(name string) string {
		t.Helper()
		for lines.Scan() {
			data, ok := strings.CutPrefix(lines.Text(), "data: ")
			if !ok && lines.Text() != "" {
				t.Errorf("no event: %q", lines.Text())
			}
			if strings.Contains(data, `"target_id":"b`) {
				t.Errorf("told of what is out of scope: %s", data)
			}
			var e struct{ Event string }
			if ok && json.Unmarshal([]byte(data), &e) == nil && e.Event == name {
				return data
			}
		}
		t.Fatalf("the stream ended before %s: %v", name, lines.Err())
		return ""
	}
	assert.Contains(t, next("snapshot"), a1)
	s.MustAcquire(`{"target_id":"b2","ttl_ms":60000}`)
	a2 := s.MustAcquire(`{"target_id":"a2","ttl_ms":60000}`)
	assert.Contains(t, next("lease_acquired"), a2)
	w.InvalidateLease(harness.Identity(t, "b1"), leaseclient.StateRevoked)
	w.InvalidateLease(harness.Identity(t, "a1"), leaseclient.StateRevoked)
	e := next("lease_lost")
	assert.Contains(t, e, a1)
	assert.Contains(t, e, `"revoked"`)
	// The stream of a revoked key ends.
	out, err := w.Command(settings, "key", "revoke", id).CombinedOutput()
	require.NoError(t, err, "%s", out)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for lines.Scan() {
			continue
		}
	}()
	select {
	case <-ended:
	case <-time.After(30 * time.Second):
		t.Error("a revoked key goes on hearing")
	}
	// A stream ends with the sidecar, and the sidecar does not wait for its reader.
	_, other := createKey(w, t, settings, "--may", "targets:events", "--allow", "*:*:*:*")
	res = open("GET", other)
	lines = bufio.NewScanner(res.Body)
	next2 := lines.Scan()
	s.Stop()
	saw := false
	for lines.Scan() {
		saw = saw || strings.Contains(lines.Text(), "shutting_down")
	}
	if !next2 || !saw {
		t.Error("the end was not told")
	}
}

// TestEventStreamClosesWhenAPIKeyScopeChanges changes the scopes of a key while a stream is open.
func TestEventStreamClosesWhenAPIKeyScopeChanges(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	settings := apiKeySettings(t)
	_, key := createKey(w, t, settings, "--may", "targets:events", "--allow", "tenant:program:*:ns/secret*")
	api := harness.FreeAddr(t)
	s := w.Start("guarded", append(settings, "FENCERIDER_API_LISTEN="+api)...)
	s.WaitReady()
	r, err := http.NewRequest(http.MethodGet, "http://"+api+"/v1/events", nil)
	require.NoError(t, err)
	r.Header.Set("Authorization", "Bearer "+key)
	res, err := http.DefaultClient.Do(r)
	require.NoError(t, err)
	defer res.Body.Close()
	file := strings.TrimPrefix(settings[0], "FENCERIDER_API_KEYS_FILE=")
	b, err := os.ReadFile(file)
	require.NoError(t, err, "%s", b)
	require.Contains(t, string(b), "secret")
	require.NoError(t, os.WriteFile(file, bytes.ReplaceAll(b, []byte("secret"), []byte("public-now")), 0o600))
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_, _ = io.Copy(io.Discard, res.Body)
	}()
	select {
	case <-ended:
	case <-time.After(20 * time.Second):
		t.Error("it goes on with the scopes of before")
	}
	s.Stop()
}
