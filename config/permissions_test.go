package config

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestWorldAccessibleEnvFileCausesAWarning(t *testing.T) {
	for _, tc := range []struct {
		text string
		mode os.FileMode
		want string
	}{
		{"FENCERIDER_AMQP_URL=amqp://u:hunter2@h", 0o644, "read its passwords"},
		{"FENCERIDER_VALKEY_URL=valkey://:hunter2@h", 0o604, "read its passwords"},
		{"FENCERIDER_API_PEPPER='hunter2'", 0o644, "read its passwords"},
		{"FENCERIDER_MODE=enforce", 0o666, "modify it"},
		{"FENCERIDER_AMQP_URL=amqp://u:hunter2@h", 0o640, ""},
		{"A=amqp://u:${P}@h:1\nB=http://u@h:1\nA_PASSWORD=${P}\nB_PASSWORD=\nA_PASSWORD_FILE=/p", 0o644, ""},
	} {
		path := filepath.Join(t.TempDir(), "env")
		require.NoError(t, os.WriteFile(path, []byte(tc.text), 0o600))
		require.NoError(t, os.Chmod(path, tc.mode))
		got := EnvFilePermissionWarning(path)
		if !strings.Contains(got, tc.want) || (got == "") != (tc.want == "") || strings.Contains(got, "hunter2") {
			t.Errorf("%q with mode %04o draws the warning %q, want %q", tc.text, tc.mode, got, tc.want)
		}
	}
}
