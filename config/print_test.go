package config

import (
	"encoding/json"
	"regexp"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestCopyingEffectiveOutputSetsNoNewLimit(t *testing.T) {
	c, err := Load(minimalEnv())
	require.NoError(t, err)

	for _, name := range []string{"JOB_TIMEOUT", "LEND_HOLD", "EFFECT_MAX_BYTES", "COUCH_MAX_BODY_BYTES"} {
		line := regexp.MustCompile("(?m)^" + Prefix + name + "=.*$").FindString(c.Effective())
		require.NotEmpty(t, line, name)

		copied, err := Load(minimalEnv(line))

		require.NoError(t, err)
		assert.False(t, copied.IsSet(name), name)
	}
	assert.Regexp(t, "# FENCERIDER_JOB_TIMEOUT .*24h0m0s.*\nFENCERIDER_JOB_TIMEOUT=\n", c.Effective())
}

func TestLimitThatIsSetToItsDefaultIsShown(t *testing.T) {
	c, err := Load(minimalEnv(Prefix+"JOB_TIMEOUT=10m", Prefix+"EFFECT_MAX_BYTES=1MiB"))
	require.NoError(t, err)

	assert.Contains(t, c.Effective(), "FENCERIDER_JOB_TIMEOUT=10m0s\n")
	assert.Contains(t, c.Effective(), "FENCERIDER_EFFECT_MAX_BYTES=1048576\n")
}

func TestJSONShowsTheDefaultOfAnUnsetLimit(t *testing.T) {
	c, err := Load(minimalEnv())
	require.NoError(t, err)
	text, err := c.JSON()
	require.NoError(t, err)

	var values map[string]string
	require.NoError(t, json.Unmarshal(text, &values))

	assert.Equal(t, "10m0s", values["FENCERIDER_JOB_TIMEOUT"])
}
