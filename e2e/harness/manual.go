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

// Passwords returns the passwords of the world's servers, keyed by the password file names that the
// manual uses.
func Passwords(w *World) map[string]string {
	passwords := map[string]string{}
	for name, server := range map[string]*url.URL{"valkey-password": w.Valkey, "couchdb-password": w.Couch, "amqp-password": w.AMQP} {
		passwords[name], _ = server.User.Password()
	}
	return passwords
}

// WithoutPassword returns the URL with the password removed and the user name kept.
func WithoutPassword(server *url.URL) string {
	u := *server
	u.User = url.User(u.User.Username())
	return u.String()
}

// matchInPage returns the capture groups of the first match of pattern in a page of the manual. It
// fails the test if there is no match.
func matchInPage(t testing.TB, page, pattern string) []string {
	t.Helper()
	text, err := os.ReadFile(page)
	require.NoError(t, err)
	m := regexp.MustCompile(pattern).FindStringSubmatch(string(text))
	require.NotNil(t, m, "%s has no %s", page, pattern)
	return m[1:]
}

// CreateOperatorKey creates the pepper file and an operator's API key in dir, by running the
// commands printed in docs/api-keys.md.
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

// TroubleshootingCommands returns two functions that build the command line that
// docs/runbook.md gives for running a fencerider command under systemd or Kubernetes. plain
// builds it without the operator's API key, and withKey builds it with that key.
func TroubleshootingCommands(t testing.TB, under string) (plain, withKey func(command string) string) {
	t.Helper()
	row := matchInPage(t, "docs/runbook.md", `(?m)^\| \[`+under+"\\].*?`(.* status\\b.*?)`.*`(--env-file .*?)`")
	plain = func(command string) string { return strings.Replace(row[0], "status", command, 1) }
	return plain, func(command string) string { return plain(command) + " " + row[1] }
}
