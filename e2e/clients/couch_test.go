package clients

import (
	"encoding/json"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// clientFile returns the path of a CouchDB client in testdata.
func clientFile(t testing.TB, name string) string {
	t.Helper()
	path, err := filepath.Abs(filepath.Join("e2e", "testdata", "clients", name))
	require.NoError(t, err)
	return path
}

// npmModules installs the clients for Node, and returns a folder with their modules and the
// scripts. The folder stays for later runs with the same versions.
func npmModules(t testing.TB) string {
	t.Helper()
	return harness.NpmInstall(t, clientFile(t, "."), "nano.js", "pouchdb.js")
}

// clientRun holds the servers and the output of a client.
type clientRun struct {
	w      *harness.World
	prefix string
	out    map[string]any
}

// expect compares members of the client's output with the wanted ones.
func (c clientRun) expect(want map[string]string) {
	c.w.T.Helper()
	for k, v := range want {
		if got, _ := c.out[k].(string); got != v {
			c.w.T.Errorf("%s: %q, want %q; all: %v", k, got, v, c.out)
		}
	}
}

// stored checks the documents that the client has written.
func (c clientRun) stored(bulk ...string) {
	c.w.T.Helper()
	c.w.Direct(http.MethodGet, "/"+c.prefix+"-doc", "", http.StatusNotFound)
	c.w.Direct(http.MethodGet, "/"+c.prefix+"-lost", "", http.StatusNotFound)
	for _, id := range bulk {
		if a := c.w.Direct(http.MethodGet, "/"+c.prefix+"-"+id, "", http.StatusOK); harness.StampToken(a) != 1 {
			c.w.T.Errorf("stored %s", a.Body)
		}
	}
	made := 0
	for _, ch := range c.w.Changes() {
		if ch.Token != 1 && ch.ID != c.prefix+"-doc" {
			c.w.T.Errorf("%s has no stamp", ch.ID)
		}
		if !strings.HasPrefix(ch.ID, c.prefix) {
			made++
		}
	}
	if made != 1 {
		c.w.T.Errorf("%d documents without an id of the client's", made)
	}
}

// runClient runs a client against a sidecar with the lease and one without.
func runClient(t *testing.T, prefix string, command func(holder, stale, db string) *exec.Cmd) clientRun {
	t.Helper()
	w := harness.NewWorld(t)
	a := w.StartWithLease("guarded", "target")
	b := w.Start("guarded")
	b.WaitReady()
	url := func(s *harness.Sidecar) string {
		u := *w.Couch
		u.Host = s.Couch
		return strings.TrimSuffix(u.String(), "/")
	}
	cmd := command(url(a), url(b), w.DB)
	if u := w.Couch.User; u != nil {
		pw, _ := u.Password()
		cmd.Env = append(os.Environ(), "COUCH_USER="+u.Username(), "COUCH_PASSWORD="+pw)
	}
	c := clientRun{w: w, prefix: prefix, out: map[string]any{}}
	text := harness.MustRun(t, cmd)
	if json.Unmarshal([]byte(text), &c.out) != nil {
		for line := range strings.Lines(text) {
			k, v, _ := strings.Cut(strings.TrimSpace(line), "=")
			c.out[k] = v
		}
	}
	a.Stop()
	b.Stop()
	return c
}

// bare returns a URL without its credentials.
func bare(raw string) string {
	if i := strings.LastIndex(raw, "@"); i >= 0 {
		return "http://" + raw[i+1:]
	}
	return raw
}

func TestClientNano(t *testing.T) {
	t.Parallel()
	dir := npmModules(t)
	c := runClient(t, "nano", func(holder, stale, db string) *exec.Cmd {
		return exec.Command("node", filepath.Join(dir, "nano.js"), holder, stale, db)
	})
	c.expect(map[string]string{"conflict": "409 conflict", "attachment": "hello", "rows": "ok ok conflict", "read": "nano-b1", "lost": "403 forbidden lease_lost"})
	c.stored("b1", "b2")
}

func TestClientPouchDB(t *testing.T) {
	t.Parallel()
	dir := npmModules(t)
	c := runClient(t, "pouch", func(holder, stale, db string) *exec.Cmd {
		return exec.Command("node", filepath.Join(dir, "pouchdb.js"), holder, stale, db)
	})
	c.expect(map[string]string{
		"conflict": "409 conflict", "attachment": "hello", "rows": "ok ok conflict", "read": "pouch-b1", "lost": "403 forbidden lease_lost",
		"pulled": "pouch-b2", "pushed": "error forbidden",
	})
	c.stored("b1", "b2")
	c.w.Direct(http.MethodGet, "/pouch-pushed", "", http.StatusNotFound)
}

func TestClientKivik(t *testing.T) {
	t.Parallel()
	harness.SkipUnlessPrepared(t, "a client that it compiles")
	exe := filepath.Join(t.TempDir(), "kivik")
	build := exec.Command("go", "build", "-race=false", "-ldflags=-s -w", "-o", exe, ".")
	build.Dir = clientFile(t, "kivik")
	harness.MustRun(t, build)
	c := runClient(t, "kivik", func(holder, stale, db string) *exec.Cmd { return exec.Command(exe, bare(holder), bare(stale), db) })
	c.expect(map[string]string{"conflict": "409", "attachment": "hello", "rows": "ok ok 409", "read": "kivik-b1", "lost": "403 lease_lost"})
	c.stored("b1", "b2")
}

func TestClientDrakma(t *testing.T) {
	t.Parallel()
	leasetest.RequireTool(t, "test", "-e", "/usr/share/common-lisp/source/drakma/drakma.asd")
	c := runClient(t, "lisp", func(holder, stale, db string) *exec.Cmd {
		return exec.Command("sbcl", "--script", clientFile(t, "drakma.lisp"), bare(holder), bare(stale), db)
	})
	c.expect(map[string]string{"conflict": "409 conflict", "attachment": "hello", "rows": "ok conflict", "lost": "403 forbidden lease_lost"})
	c.stored("b1")
}

func TestClientCurl(t *testing.T) {
	t.Parallel()
	script := filepath.Join(t.TempDir(), "curl.sh")
	require.NoError(t, os.WriteFile(script, []byte(`set -eu
ask() { curl -sS -o "$tmp" -w '%{http_code}' "$@"; }
rev() { sed 's/.*"rev":"\([^"]*\)".*/\1/' "$tmp"; }
tmp=$(mktemp); trap 'rm -f "$tmp"' EXIT
json='Content-Type: application/json'
ask -X PUT "$1/$3/curl-doc" -d '{"n":1}' >/dev/null; one=$(rev)
ask -X PUT "$1/$3/curl-doc" -H "If-Match: \"$one\"" -d '{"n":2}' >/dev/null; two=$(rev)
echo "conflict=$(ask -X PUT "$1/$3/curl-doc?rev=$one" -d '{"n":3}')"
# An upload waits for 100 Continue, and its length is not announced.
echo hello-from-curl | ask -T - -H 'Expect: 100-continue' -H 'Content-Type: text/plain' "$1/$3/curl-doc/a.txt?rev=$two" >/dev/null; three=$(rev)
echo "attachment=$(curl -sS --http1.0 "$1/$3/curl-doc/a.txt")"
echo "copied=$(ask -X COPY -H 'Destination: curl-b1' "$1/$3/curl-doc")"
ask -X DELETE "$1/$3/curl-doc?rev=$three" >/dev/null
echo "created=$(ask -X POST -H "$json" "$1/$3" -d '{"made":"without an id"}')"
echo "head=$(curl -sS -I -o /dev/null -w '%{http_code}' "$1/$3/curl-b1")"
echo "lost=$(ask -X PUT "$2/$3/curl-lost" -d '{}') $(cut -d: -f3 "$tmp" | tr -d '"')"
`), 0o700))
	c := runClient(t, "curl", func(holder, stale, db string) *exec.Cmd { return exec.Command("bash", script, holder, stale, db) })
	c.expect(map[string]string{"conflict": "409", "attachment": "hello-from-curl", "copied": "201", "created": "201", "head": "200", "lost": "403 lease_lost"})
	c.stored("b1")
}
