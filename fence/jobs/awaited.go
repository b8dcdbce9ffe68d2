package jobs

import (
	"maps"
	"slices"
	"strings"
)

// Awaited says what the worker's writes wait for. It is empty if none waits, or if the status of a job in hand says so.
func (t *Table) Awaited() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.awaited) == 0 || len(t.in[inHand]) > 0 {
		return ""
	}
	return "a write waits for " + strings.Join(slices.Sorted(maps.Keys(t.awaited)), " and ")
}
