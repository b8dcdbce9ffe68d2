package suggest

import (
	"fmt"
	"strconv"

	"github.com/starintel/fencerider/fence/traffic"
)

// keepsFixedKey reports whether the policy should fence everything with the fixed key that the
// sidecar had while observing. That is the case unless jobs were observed and the user passed
// --key.
func (s *suggestion) keepsFixedKey() bool {
	return s.FixedKey != "" && (s.keyFlags == nil || len(s.Queues) == 0)
}

// fixedKeyPolicy returns a policy under which every document and message needs the fixed key's
// lease, just as it would without a policy. The policy also allows the unfenceable CouchDB
// endpoints that the worker used.
func (s *suggestion) fixedKeyPolicy() string {
	s.databases, _ = s.grouped(true)
	identity := "identity: {target_id: " + strconv.Quote(s.FixedKey) + "}"
	var p policyWriter
	p.header(s.Identity)
	p.lines("", "", "couch:")
	p.stamps(true, s.Stamp)
	p.lines("  ", "rules:")
	for _, documents := range []string{traffic.DesignDocuments, "*"} {
		p.lines(itemIndent, `database: "*"`)
		p.lines(fieldIndent, "documents: "+strconv.Quote(documents), identity, sharedLocks)
	}
	p.endpoints(s.openEndpoints())
	p.lines("", "", "rabbit:")
	p.lines("  ", textStamps, "rules:")
	p.lines(itemIndent, `exchange: "*"`)
	p.lines(fieldIndent, identity)
	return p.String()
}

// forFixedKey returns the complete suggestion for a worker with a fixed key: the introduction, the
// report and the policy.
func (s *suggestion) forFixedKey() string {
	rules := s.fixedKeyPolicy()
	p, err := s.parse(rules)
	if err != nil {
		return invalid(err)
	}
	t := s.runTrial(p)
	f := &findings{subjects: map[finding][]string{}}
	f.add("Fixed key", fmt.Sprintf("every document and message needs the lease of %q", s.FixedKey),
		"Run the worker with the same --target and the same flags of its identity. A worker of another key needs its own policy. "+
			"Writes under a further lease that the worker acquires itself are refused, and need a rule with their own identity.")
	if len(s.Queues) > 0 {
		f.add("No lease", "jobs get no lease of their own", "One worker runs at a time. For one job per key, name the key with --key.")
	}
	if s.keyFlags != nil {
		f.add("Check", "--key is not used", "No job was seen.")
	}
	s.reportStamps(f)
	s.reportEndpoints(f)
	f.add("Not seen", "other requests that cannot be fenced are refused", "Add them to couch.open.")
	first := fmt.Sprintf("%s%d sampled writes: %d are fenced.", reportStart, t.writes, t.fenced)
	return comment(introduction(rules)...) + "\n" + comment(first) + comment(f.lines()...) + "\n" + rules
}
