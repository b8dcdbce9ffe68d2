package app

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/config"
)

const mib = 1 << 20

func TestMemoryComesFromTheCgroup(t *testing.T) {
	for name, tc := range map[string]struct {
		cgroup, goLimit int64
		connections     int
		withWorker      bool
		want            int64
	}{
		"no limit":             {want: 512},
		"many connections":     {connections: 3000, want: 1512},
		"container":            {cgroup: 2048, want: 2048},
		"shared with a worker": {cgroup: 256, withWorker: true, want: 128},
		"large worker":         {cgroup: 8192, withWorker: true, want: 512},
		"GOMEMLIMIT":           {goLimit: 4096, want: 4096},
		"GOMEMLIMIT too high":  {cgroup: 256, goLimit: 4096, want: 256},
	} {
		if got := memoryLimit(tc.cgroup*mib, tc.goLimit*mib, tc.connections, tc.withWorker); got != tc.want*mib {
			t.Errorf("%s: the sidecar takes %d MiB, want %d", name, got/mib, tc.want)
		}
	}
}

func TestUnsetSizeLimitsFollowTheBudget(t *testing.T) {
	for _, tc := range []struct {
		setting string
		budget  int64
		want    sizeLimits
	}{
		{"", 256 * mib, sizeLimits{64 * mib, 16 * mib, 16*mib + propertiesAllowance}},
		{"", 12 * mib, sizeLimits{8 * mib, 16 * mib, 3*mib + propertiesAllowance}},
		{"FENCERIDER_COUCH_MAX_BODY_BYTES=64MiB FENCERIDER_EFFECT_MAX_BYTES=1MiB", 12 * mib, sizeLimits{64 * mib, 16 * mib, mib}},
		{"FENCERIDER_LOG_MAX_BYTES=4MiB FENCERIDER_MODE=observe", 256 * mib, sizeLimits{64 * mib, 128 * mib, 2 * mib}},
	} {
		c, err := config.LoadPartial(strings.Fields(tc.setting))
		require.NoError(t, err)
		if got := sizeLimitsOf(c, tc.budget); got != tc.want {
			t.Errorf("with %q and a budget of %d MiB the limits are %+v, want %+v", tc.setting, tc.budget/mib, got, tc.want)
		}
	}
}
