package setup

import (
	"os"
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
	r := &run{}
	r.systemd = "a"

	require.NoError(t, r.planSidecarUnit([]string{"FENCERIDER_VALKEY_CERT_FILE=" + both, "FENCERIDER_VALKEY_KEY_FILE=" + both}))

	assert.Contains(t, r.units, unitFile{"/etc/fencerider/a/valkey-cert", certificate, 0o644})
	assert.Contains(t, r.units, unitFile{"/etc/fencerider/a/valkey-key", key + certificate, 0o600})
}
