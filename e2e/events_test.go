package e2e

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

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
)

// keyed returns the settings of a sidecar whose lease API accepts API keys.
func keyed(t *testing.T) []string {
	t.Helper()
	dir := t.TempDir()
	pepper := filepath.Join(dir, "pepper")
	if err := os.WriteFile(pepper, []byte(strings.Repeat("p", 40)), 0o600); err != nil {
		t.Fatal(err)
	}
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
	name, _, _ := strings.Cut(strings.TrimPrefix(said.String(), "key "), " ")
	return name, strings.TrimSpace(string(out))
}

func TestEventsOverTCP(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	settings := keyed(t)
	id, good := createKey(w, t, settings, "--may", "targets:events", "--allow", "tenant:program:*:ns/a*")
	_, reader := createKey(w, t, settings, "--may", "targets:read", "--allow", "*:*:*:*")
	api := harness.FreeAddr(t)
	s := w.Start("guarded", append(settings, "FENCERIDER_API_LISTEN="+api)...)
	s.Ready()
	a1 := s.Acquired(`{"target_id":"a1","ttl_ms":60000}`)
	s.Acquired(`{"target_id":"b1","ttl_ms":60000}`)

	open := func(method, key string) *http.Response {
		t.Helper()
		r, err := http.NewRequest(method, "http://"+api+"/v1/events", nil)
		if err != nil {
			t.Fatal(err)
		}
		if key != "" {
			r.Header.Set("Authorization", "Bearer "+key)
		}
		res, err := http.DefaultClient.Do(r)
		if err != nil {
			t.Fatal(err)
		}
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
		if err != nil || res.StatusCode != tc.code || !strings.Contains(string(b), tc.want) {
			t.Errorf("%+v: %v %d %s", tc, err, res.StatusCode, b)
		}
	}
	res := open("GET", good)
	if res.StatusCode != 200 || res.Header.Get("Content-Type") != "text/event-stream" {
		t.Fatalf("%d %v", res.StatusCode, res.Header)
	}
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
	if e := next("snapshot"); !strings.Contains(e, a1) {
		t.Errorf("%s", e)
	}
	s.Acquired(`{"target_id":"b2","ttl_ms":60000}`)
	a2 := s.Acquired(`{"target_id":"a2","ttl_ms":60000}`)
	if e := next("lease_acquired"); !strings.Contains(e, a2) {
		t.Errorf("%s", e)
	}
	w.Take(harness.Target(t, "b1"), leaseclient.StateRevoked)
	w.Take(harness.Target(t, "a1"), leaseclient.StateRevoked)
	if e := next("lease_lost"); !strings.Contains(e, a1) || !strings.Contains(e, `"revoked"`) {
		t.Errorf("%s", e)
	}
	// The stream of a revoked key ends.
	if out, err := w.Command(settings, "key", "revoke", id).CombinedOutput(); err != nil {
		t.Fatalf("%v %s", err, out)
	}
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

// TestStreamEndsWhenItsKeyMaySeeSomethingElse changes the scopes of a key while a stream is open.
func TestStreamEndsWhenItsKeyMaySeeSomethingElse(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	settings := keyed(t)
	_, key := createKey(w, t, settings, "--may", "targets:events", "--allow", "tenant:program:*:ns/secret*")
	api := harness.FreeAddr(t)
	s := w.Start("guarded", append(settings, "FENCERIDER_API_LISTEN="+api)...)
	s.Ready()
	r, err := http.NewRequest(http.MethodGet, "http://"+api+"/v1/events", nil)
	if err != nil {
		t.Fatal(err)
	}
	r.Header.Set("Authorization", "Bearer "+key)
	res, err := http.DefaultClient.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	file := strings.TrimPrefix(settings[0], "FENCERIDER_API_KEYS_FILE=")
	b, err := os.ReadFile(file)
	if err != nil || !bytes.Contains(b, []byte("secret")) {
		t.Fatalf("%v %s", err, b)
	}
	if err := os.WriteFile(file, bytes.ReplaceAll(b, []byte("secret"), []byte("public-now")), 0o600); err != nil {
		t.Fatal(err)
	}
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
