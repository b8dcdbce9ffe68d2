package setup

import (
	"os"
	"os/user"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestOnlyRootCanReadAKeyThatSharesItsCertificatesFile(t *testing.T) {
	const certificate = "-----BEGIN CERTIFICATE-----\npublic\n-----END CERTIFICATE-----\n"
	const key = "-----BEGIN EC PRIVATE KEY-----\nsecret\n-----END EC PRIVATE KEY-----\n"
	both := filepath.Join(t.TempDir(), "both.pem")
	require.NoError(t, os.WriteFile(both, []byte(key+certificate), 0o600))
	r := &runner{}
	r.systemd = "a"

	require.NoError(t, r.planSidecarUnit([]string{"FENCERIDER_VALKEY_CERT_FILE=" + both, "FENCERIDER_VALKEY_KEY_FILE=" + both}))

	assert.Contains(t, r.units, unitFile{"/etc/fencerider/a/valkey-cert", certificate, 0o644})
	assert.Contains(t, r.units, unitFile{"/etc/fencerider/a/valkey-key", key + certificate, 0o600})
}

func TestHomeIsThatOfTheFileOrOfTheUserOfSudo(t *testing.T) {
	operator, err := user.Current()
	require.NoError(t, err)
	path := filepath.Join(t.TempDir(), "worker.env")
	require.NoError(t, os.WriteFile(path, []byte("DATA=${HOME}/data\nHOME=/var/lib/worker\nCACHE=${HOME}/cache\n"), 0o600))
	r := &runner{}
	r.Environ = []string{"HOME=/home-of-root", "SUDO_USER=" + operator.Username}

	variables, err := r.variablesOf(path)

	require.NoError(t, err)
	assert.Equal(t, []string{"DATA=" + operator.HomeDir + "/data", "HOME=/var/lib/worker", "CACHE=/var/lib/worker/cache"}, variables)

	r.Dir = "/home-of-root/fencerider"
	variables, err = r.variablesOf(path)

	require.NoError(t, err)
	assert.Contains(t, variables, "DATA=/home-of-root/data")
}
