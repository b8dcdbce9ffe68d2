package traffic

import "regexp"

// maxKnownIDs is the maximum number of hashes that the recorder stores to detect repeated document
// IDs and ID prefixes.
const maxKnownIDs = 16384

var (
	// fixedID matches document IDs that look hard-coded, such as "progress" or "daily-stats".
	fixedID = regexp.MustCompile(`^\pL([\pL:./_-]*|\pL*\d)$`)
	// idPrefix matches the first word of a document ID and the separator after it, such as
	// "order:".
	idPrefix = regexp.MustCompile(`^\pL+[:./_-]`)
)

// IDPatterns holds the patterns by which a policy rule could select a document: its exact ID, and
// its ID prefix. Each pattern is set only if it has been seen in an earlier write.
type IDPatterns struct {
	ID, Prefix string
	// PrefixValue is the hash of the prefix pattern. Unlike Prefix, it is set even the first time
	// that the prefix is seen.
	PrefixValue Value
}

// patternsOfID returns the patterns for a document ID. An ID that equals a value in a recent job is
// user data, so it isn't stored as plain text.
func (r *Recorder) patternsOfID(id string) (p IDPatterns) {
	if matchesShort(fixedID, id, 40) && r.index[r.valueOf(id)] == nil && r.recurs(id) {
		p.ID = id
	}
	if prefix := idPrefix.FindString(id); prefix != "" && len(prefix) <= 40 {
		p.PrefixValue = r.valueOf(prefix + "*")
		if r.recurs(prefix + "*") {
			p.Prefix = prefix + "*"
		}
	}
	return p
}

func (r *Recorder) recurs(pattern string) bool {
	v := r.valueOf(pattern)
	if r.knownIDs[v] {
		return true
	}
	if len(r.knownIDs) >= maxKnownIDs {
		clear(r.knownIDs)
	}
	r.knownIDs[v] = true
	return false
}
