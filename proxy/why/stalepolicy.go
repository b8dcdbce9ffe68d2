package why

import (
	"fmt"
	"slices"
	"strings"

	"github.com/starintel/fencerider/proxy/display"
	"github.com/starintel/fencerider/proxy/roster"
)

// maxNamedSidecars bounds the sidecars that one sentence names.
const maxNamedSidecars = 10

// Reload describes a sidecar that has reloaded its policy.
type Reload struct {
	Instance string
	// Replaced has the digests of the policies that the sidecar has had before the present one.
	Replaced []string
	// Queues has those from which the sidecar has had jobs.
	Queues []string
}

// StalePolicyWarnings returns a warning if other sidecars still run a policy that a reload has replaced.
// Any other policy is theirs on purpose.
func StalePolicyWarnings(list roster.List, r Reload) []string {
	var stale []Who
	for _, s := range list.Sidecars {
		if s.Instance != r.Instance && slices.Contains(r.Replaced, s.Policy) && mayShareAQueue(s, r.Queues) {
			stale = append(stale, whoOf(s))
		}
	}
	if len(stale) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("%s the previous policy: %s; run `fencerider reload` at each",
		display.Count(len(stale), "other sidecar still runs", "other sidecars still run"), FormatSidecars(stale))}
}

// mayShareAQueue is true for a sidecar that has had no job yet, or that reports no queues.
func mayShareAQueue(s roster.Sidecar, queues []string) bool {
	isShared := func(q roster.Queue) bool { return slices.Contains(queues, q.Name) }
	return len(queues) == 0 || len(s.Queues) == 0 || slices.ContainsFunc(s.Queues, isShared)
}

// FormatSidecars names the first few sidecars of a list, and counts the others.
func FormatSidecars(all []Who) string {
	var names []string
	for _, w := range all[:min(len(all), maxNamedSidecars)] {
		names = append(names, w.String())
	}
	if more := len(all) - len(names); more > 0 {
		names = append(names, fmt.Sprintf("and %d more", more))
	}
	return strings.Join(names, ", ")
}
