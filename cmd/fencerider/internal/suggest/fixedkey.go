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
	f.add("Fixed key", fmt.Sprintf("every document write and publish needs the lease on key %q", s.FixedKey),
		"Run the worker with the same --target and identity flags as during observation. "+
			"A worker with a different key needs its own policy. "+
			"If the worker acquires other leases itself, writes under those leases are refused until you add a rule with their identity.")
	if len(s.Queues) > 0 {
		f.add("No lease", "jobs don't get their own leases",
			"The fixed key lets only one worker run at a time. "+
				"To run one job at a time per key instead, pass the jobs' key field with --key.")
	}
	if s.keyFlags != nil {
		f.add("Check", "--key was ignored", "--key selects a field of the jobs, but no jobs were observed.")
	}
	s.reportStamps(f)
	s.reportEndpoints(f)
	f.add("Not seen", "other CouchDB requests that can't be fenced are refused",
		"To allow such a request, add its endpoint to couch.open in the policy.")
	first := fmt.Sprintf("%s%d sampled writes: %d are fenced.", reportStart, t.writes, t.fenced)
	return comment(introduction(rules)...) + "\n" + comment(first) + comment(f.lines()...) + "\n" + rules
}
