package suggest

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/traffic"
)

// laterKeys matches the keys that suggestions have whatever their samples are, and that version 0.6.0 has not written.
var laterKeys = regexp.MustCompile(`(?m)^ *(stamp_on_reads|unleased_writes|yield_after):.*\n`)

// Version 0.6.0 has written both files for one worker, which calls itself and writes a common document.
func TestSamplesFromReleaseProduceSameRules(t *testing.T) {
	saved, err := os.ReadFile("testdata/v0.6.0-traffic.json")
	require.NoError(t, err)
	released, err := os.ReadFile("testdata/v0.6.0-policy.yaml")
	require.NoError(t, err)

	seen, err := traffic.Load(saved)

	require.NoError(t, err)
	assert.YAMLEq(t, withoutDesignRules(string(released)), laterKeys.ReplaceAllString(withoutDesignRules(Policy(seen)), ""))
	assert.NotEmpty(t, seen.Topics[0].Source)

	_, err = traffic.Load([]byte(strings.Replace(string(saved), `"Jobs":{"1"`, `"Jobs":{"99"`, 1)))
	assert.ErrorContains(t, err, "incomplete")
}
