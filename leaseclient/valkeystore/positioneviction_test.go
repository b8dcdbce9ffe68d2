package valkeystore

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/leaseclient"
)

func TestFullLockEvictsTheLeastNeededPositionsFirst(t *testing.T) {
	t.Parallel()
	// The store evicts these fields in this order. The rest of the hash is waiters that came later.
	fields := [][2]string{
		{"r:overtaken", "50 0 aa true 0"}, {"r:overtaken later", "60 0 ab true 0"},
		{"r:awaited", "9 1 ac true 0"}, {"r:awaited later", "40 1 ad true 0"},
		{"w:oldest", "1 1"},
	}
	for excess := 1; excess <= len(fields); excess++ {
		l := newBacklogFixture(t)
		key := l.key(t, "turns", l.id)
		fill := []string{"HSET", key, "patience", "1"}
		for _, f := range fields {
			fill = append(fill, f[0], f[1])
		}
		for n := range leaseclient.MaxTurns + excess - len(fields) - 1 {
			fill = append(fill, fmt.Sprint("w:", n), "100 1")
		}
		l.raw(t, fill...)

		l.report(leaseclient.TurnReport{})

		left := slices.Collect(maps.Keys(l.hash(t, key)))
		assert.Len(t, left, leaseclient.MaxTurns)
		for _, f := range fields[:excess] {
			assert.False(t, slices.Contains(left, f[0]), "%s is left, with %d fields too many", f[0], excess)
		}
	}
}
