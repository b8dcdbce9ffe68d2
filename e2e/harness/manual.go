package harness

import (
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// Passwords returns the passwords of a world's servers, by the names that the manual gives their files.
func Passwords(w *World) map[string]string {
	passwords := map[string]string{}
	for name, server := range map[string]*url.URL{"valkey-password": w.Valkey, "couchdb-password": w.Couch, "amqp-password": w.AMQP} {
		passwords[name], _ = server.User.Password()
	}
	return passwords
}

// WithoutPassword returns a URL with its user alone.
func WithoutPassword(server *url.URL) string {
	u := *server
	u.User = url.User(u.User.Username())
	return u.String()
}

// matchInPage returns the groups of a pattern in a page of the manual.
func matchInPage(t testing.TB, page, pattern string) []string {
	t.Helper()
	text, err := os.ReadFile(page)
	require.NoError(t, err)
	m := regexp.MustCompile(pattern).FindStringSubmatch(string(text))
	require.NotNil(t, m, "%s has no %s", page, pattern)
	return m[1:]
}

// CreateOperatorKey runs the commands of docs/api-keys.md that create the pepper and the operator's key, in a directory.
func CreateOperatorKey(t testing.TB, dir string) {
	t.Helper()
	const page = "docs/api-keys.md"
	commands := "umask 077; touch fencerider.env\n" + matchInPage(t, page, `(?m)^    (.* >pepper)`)[0] + "\n" +
		matchInPage(t, page, `(?m)^    (.*fencerider key create .*)`)[0]
	bin := t.TempDir()
	require.NoError(t, os.Symlink(Binary(t, "plain"), filepath.Join(bin, "fencerider")))
	cmd := exec.Command("bash", "-ec", commands)
	cmd.Dir = dir
	cmd.Env = []string{"PATH=" + bin + ":" + os.Getenv("PATH"), "FENCERIDER_API_KEYS_FILE=keys.json", "FENCERIDER_API_PEPPER_FILE=pepper"}
	MustRun(t, cmd)
}

// TroubleshootingCommands returns how docs/troubleshooting.md runs a command under systemd or Kubernetes, without and with
// the operator's key.
func TroubleshootingCommands(t testing.TB, under string) (plain, withKey func(command string) string) {
	t.Helper()
	row := matchInPage(t, "docs/troubleshooting.md", `(?m)^\| \[`+under+"\\].*?`(.* status\\b.*?)`.*`(--env-file .*?)`")
	plain = func(command string) string { return strings.Replace(row[0], "status", command, 1) }
	return plain, func(command string) string { return plain(command) + " " + row[1] }
}
