package app

import (
	"fmt"
	"os"
	osexec "os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/starintel/fencerider/config"
)

func TestDirPrecreatedByAnotherUserIsRefused(t *testing.T) {
	shared := t.TempDir()
	script := `chmod 1777 .; mkdir own open theirs theirs/inside; chmod 777 open
		ln -s own link; ln -s theirs alias; chown -h 65534 theirs link`
	prepare := osexec.Command("sh", "-ec", script)
	prepare.Dir = shared
	if said, err := prepare.CombinedOutput(); err != nil {
		t.Fatalf("only root can give a folder to another user: %v: %s", err, said)
	}
	for name, refused := range map[string]bool{
		"new": false, "own": false, "open": false, "theirs": true, "theirs/inside": true, "link": true, "alias": true,
	} {
		path := filepath.Join(shared, name)
		for _, c := range []*config.Config{{SocketDir: path}, {SocketDir: shared, StateFile: path + "/state.json"}} {
			if err := createRuntimeDirs(c, zap.NewNop()); (err != nil) != refused {
				t.Errorf("the folder %s is refused: %v; want %v", name, err, refused)
			}
		}
	}
}

func TestDoctorFailsForWhatRunRefuses(t *testing.T) {
	dir := t.TempDir()
	file := func(name, text string, mode os.FileMode) string {
		path := filepath.Join(dir, name)
		if os.WriteFile(path, []byte(text), mode) != nil || os.Chmod(path, mode) != nil {
			t.Fatalf("cannot write %s", path)
		}
		return path
	}
	for want, setting := range map[string]string{
		"":                           "MODE=enforce",
		`unknown field "user"`:       "WORKERS_FILE=" + file("workers", "version: 1\nworkers: [{name: w, user: 1}]", 0o600),
		"gives other users access":   "AUDIT_FILE=" + file("audit", "", 0o644),
		"no such file":               "AUDIT_FILE=" + dir + "/missing/audit",
		"not a regular file":         "STATE_FILE=" + dir,
		"exceeds the 100-byte limit": "SOCKET_DIR=" + dir + "/" + strings.Repeat("s", 100),
		"not a directory":            "SOCKET_DIR=" + file("plain", "", 0o600),
		"invalid port":               "COUCH_LISTEN=127.0.0.1:99999",
		"keys does not exist":        "API_KEYS_FILE=" + dir + "/keys " + config.Prefix + "API_PEPPER=" + strings.Repeat("p", 32),
	} {
		c, err := config.LoadPartial(strings.Fields(config.Prefix + "SOCKET_DIR=" + dir + " " + config.Prefix + setting))
		require.NoError(t, err)
		var said strings.Builder
		for _, f := range checkStart(c) {
			fmt.Fprintln(&said, f.State, f.Found)
		}
		if failed := strings.HasPrefix(said.String(), "failed"); failed != (want != "") || !strings.Contains(said.String(), want) {
			t.Errorf("with %s doctor says\n%swant a failure with %q", setting, &said, want)
		}
	}
}
