package traffic

import "regexp"

// maxKnownIDs bounds the hashes by which the recorder notices that an id or a prefix recurs.
const maxKnownIDs = 16384

var (
	// fixedID matches an id that a programmer may have chosen, such as "progress" or "daily-stats".
	fixedID = regexp.MustCompile(`^\pL([\pL:./_-]*|\pL*\d)$`)
	// idPrefix matches the first word of an id, with its separator.
	idPrefix = regexp.MustCompile(`^\pL+[:./_-]`)
)

// IDPatterns are the patterns for the whole id of a document and for its prefix. Each one is empty unless it has recurred.
type IDPatterns struct {
	ID, Prefix string
	// PrefixValue is the hash of the prefix, also at its first write.
	PrefixValue Value
}

// patternsOfID returns the patterns of an id. An id that is a value of a job is content, and is not kept.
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
