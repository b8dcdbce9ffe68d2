package cli

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/proxy/control"
)

func TestReloadOfOlderSidecarOmitsChangeStatus(t *testing.T) {
	var answer control.Reloaded
	require.NoError(t, json.Unmarshal([]byte(`{"name":"policy","ok":true}`), &answer))
	var out strings.Builder

	showReloaded(&out, answer)

	assert.Equal(t, "policy: reloaded\n", out.String())
}
