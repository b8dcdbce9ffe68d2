package why

import (
	"fmt"
	"slices"
	"strings"

	"github.com/starintel/fencerider/proxy/display"
	"github.com/starintel/fencerider/proxy/roster"
)

// maxNamedSidecars is the maximum number of sidecars that a message lists by name.
const maxNamedSidecars = 10

// Reload describes a sidecar that has reloaded its policy.
type Reload struct {
	Instance string
	// Replaced lists the digests of the policies that the sidecar used before its current policy.
	Replaced []string
	// Queues lists the queues from which the sidecar has received jobs.
	Queues []string
}

// StalePolicyWarnings returns a warning if other sidecars still use a policy that the reload r has
// replaced. Sidecars with an unrelated policy cause no warning, because that difference is assumed
// to be intentional.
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
	return []string{fmt.Sprintf("%s the previous policy: %s; run `fencerider reload` on each of them",
		display.Count(len(stale), "other sidecar still runs", "other sidecars still run"), FormatSidecars(stale))}
}

// mayShareAQueue reports whether sidecar s may consume from one of queues. It returns true if
// either list of queues is empty, which happens when a sidecar hasn't received a job yet or doesn't
// report its queues.
func mayShareAQueue(s roster.Sidecar, queues []string) bool {
	isShared := func(q roster.Queue) bool { return slices.Contains(queues, q.Name) }
	return len(queues) == 0 || len(s.Queues) == 0 || slices.ContainsFunc(s.Queues, isShared)
}

// FormatSidecars formats sidecars as a comma-separated list. After maxNamedSidecars names, the list
// ends with "and N more".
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
