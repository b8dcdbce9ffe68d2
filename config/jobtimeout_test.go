package config

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestJobTimeoutHasTwoNames(t *testing.T) {
	const timeout, hold = Prefix + "JOB_TIMEOUT", Prefix + "LEND_HOLD"
	for _, tc := range []struct {
		set  []string
		name string
	}{
		{[]string{timeout + "=1h"}, timeout},
		{[]string{hold + "=1h"}, hold},
		{[]string{hold + "=1h", timeout + "="}, hold},
		{[]string{hold + "=60min", timeout + "=1h"}, timeout},
	} {
		c, err := Load(minimalEnv(tc.set...))
		require.NoError(t, err, tc.set)
		assert.Equal(t, time.Hour, c.JobTimeout, tc.set)
		assert.Equal(t, tc.name, c.JobTimeoutName(), tc.set)
		assert.Contains(t, c.Effective(), timeout+"=1h0m0s", tc.set)
		assert.Contains(t, c.Effective(), hold+"=1h0m0s", tc.set)
	}

	_, err := Load(minimalEnv(hold+"=1h", timeout+"=2h"))
	assert.EqualError(t, err, timeout+": differs from its alias "+hold+"; set only one of them")
}
