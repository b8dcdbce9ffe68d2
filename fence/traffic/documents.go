package traffic

import (
	"cmp"
	"maps"
	"regexp"
	"slices"
	"strings"
)

const (
	// maxKnownIDs bounds the hashes by which the recorder notices that an id or a prefix recurs.
	maxKnownIDs = 16384
	// manyTargets is the number of targets from which on a pattern that recurs for all of them is no chance.
	manyTargets = 8
)

var (
	// fixedID matches an id that a programmer may have chosen, such as "progress" or "daily-stats".
	fixedID = regexp.MustCompile(`^\pL([\pL:./_-]*|\pL*\d)$`)
	// idPrefix matches the first word of an id, with its separator.
	idPrefix = regexp.MustCompile(`^\pL+[:./_-]`)
)

// idPatterns are the patterns for the whole id of a document and for its prefix. Each one is empty unless it has recurred.
type idPatterns struct {
	whole, prefix string
	// prefixValue is the hash of the prefix, also at its first write.
	prefixValue value
}

// patternsOfID returns the patterns of an id. An id that is a value of a job is content, and is not kept.
func (r *Recorder) patternsOfID(id string) (p idPatterns) {
	if plain(fixedID, id, 40) && r.index[r.valueOf(id)] == nil && r.recurs(id) {
		p.whole = id
	}
	if prefix := idPrefix.FindString(id); prefix != "" && len(prefix) <= 40 {
		p.prefixValue = r.valueOf(prefix + "*")
		if r.recurs(prefix + "*") {
			p.prefix = prefix + "*"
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

// patternTexts has patterns of ids by their hashes. It completes the first write of an id, which has kept no text.
type patternTexts map[value]string

func knownPatterns(writes []*write) patternTexts {
	p := patternTexts{}
	for _, w := range writes {
		p[w.fields[idSource]] = cmp.Or(w.id.whole, p[w.fields[idSource]])
		p[w.id.prefixValue] = cmp.Or(w.id.prefix, p[w.id.prefixValue])
	}
	return p
}

func (p patternTexts) of(w *write) (whole, prefix string) {
	return p[w.fields[idSource]], p[w.id.prefixValue]
}

// documentRules returns the rules of a database. If no single rule fences all of its documents, it splits them by their ids.
func (s *suggestion) documentRules(writes []*write) []*rule {
	whole := s.ruleFor(true, writes)
	if whole.gap == "" {
		return []*rule{whole}
	}
	families := s.familiesOf(writes)
	var fenced, unfenced []*rule
	rest := families[""]
	for _, pattern := range slices.SortedFunc(maps.Keys(families), narrowestFirst) {
		if pattern == "" {
			continue
		}
		r := s.ruleWithForeign(families[pattern])
		r.within = pattern
		if r.gap == "" || r.gap == gapForeign {
			fenced, rest = append(fenced, r), slices.Concat(rest, families[pattern])
		} else {
			unfenced = append(unfenced, r)
		}
	}
	// A prefix may be part of the observed targets, which other targets lack. So one rule for the rest is preferred.
	others, alone := s.ruleWithForeign(rest), s.ruleWithForeign(families[""])
	if others.off() && alone.gap == gapForeign {
		whole = alone // a common document with a rule of its own does not count as foreign
	}
	// A common document that names the target does not show that any other document does.
	anyPrefix := slices.ContainsFunc(fenced, func(r *rule) bool { return strings.HasSuffix(r.within, "*") })
	weak := others.gap == gapForeign && (anyPrefix || !alone.off())
	anyStrict := slices.ContainsFunc(fenced, func(r *rule) bool { return r.gap == "" })
	switch {
	case len(rest) > 0 && others.gap == "", weak && !anyStrict:
		return append(unfenced, others)
	case len(fenced) == 0:
		return []*rule{whole}
	case weak && !strings.HasPrefix(others.sources[0], idPart):
		whole = others
	}
	rules := slices.SortedFunc(slices.Values(append(fenced, unfenced...)), func(a, b *rule) int { return narrowestFirst(a.within, b.within) })
	whole.besides = true
	return append(rules, whole)
}

// familiesOf groups documents by the patterns that were written for many targets. The other documents have the empty pattern.
func (s *suggestion) familiesOf(writes []*write) map[string][]*write {
	patterns := knownPatterns(writes)
	all, targets := map[value]bool{}, map[string]map[value]bool{}
	for _, w := range writes {
		whole, prefix := patterns.of(w)
		for _, j := range w.hand {
			v := s.targetOf(j)
			all[v] = true
			for _, pattern := range []string{whole, prefix} {
				if targets[pattern] == nil {
					targets[pattern] = map[value]bool{}
				}
				targets[pattern][v] = true
			}
		}
	}
	established := func(pattern string) bool {
		n := len(targets[pattern])
		return pattern != "" && n > 1 && (2*n > len(all) || n >= manyTargets)
	}
	families := map[string][]*write{}
	for _, w := range writes {
		pattern, prefix := patterns.of(w)
		if !established(pattern) {
			pattern = prefix
		}
		if !established(pattern) {
			pattern = ""
		}
		families[pattern] = append(families[pattern], w)
	}
	return families
}
