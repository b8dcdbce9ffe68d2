package valkeystore

import (
	"runtime"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestConnectionCountFollowsGOMAXPROCSAtOpen(t *testing.T) {
	defer runtime.SetDefaultGOMAXPROCS()
	for _, c := range []struct {
		url        string
		processors int
		want       int
	}{
		{url: "valkey://a:1", processors: 1, want: -1},
		{url: "valkey://a:1", processors: 3, want: 1},
		{url: "valkey://a:1", processors: 16, want: 2},
		{url: "valkey://a:1?master_set=leases", processors: 4, want: 2},
		{url: "valkey://a:1?cluster=true", processors: 4, want: 0},
	} {
		runtime.GOMAXPROCS(c.processors)

		option, err := clientOption(Options{URL: c.url})

		require.NoError(t, err)
		assert.Equal(t, c.want, option.PipelineMultiplex, c)
	}
}
