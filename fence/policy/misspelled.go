package policy

import (
	"cmp"
	"fmt"
	"strings"
	"unicode"

	"github.com/starintel/fencerider/fence/celery"
)

// correction returns a hint to fix a typo in the job's rule, or the zero value if there is no sign
// of a typo. It suspects a typo if the rule has never found a key in any job, and this job contains
// keyValue in a field with a similar name.
func (k *KeylessJob) correction(keyValue string) Hint {
	if k.policy.matched.slot(k.rule.at).Load() {
		return Hint{}
	}
	places := k.soleKeySources(keyValue)
	wholePath := func(source string) string { return source }
	for _, partOf := range []func(string) string{wholePath, lastName} {
		for _, place := range places {
			if k.resolveErr.Component == keyField {
				// Only the "key" shorthand can look up a positional argument by name.
				place = celery.AsKeyword(k.parameters, place)
			}
			for _, read := range k.rule.identity[keyIndex].sources() {
				if looksMisspelled(partOf(read), partOf(place)) {
					h := k.replacement(read, place)
					h.typoIn, h.instead = k.rule.at, k.hint(keyValue).String()
					return h
				}
			}
		}
	}
	return Hint{}
}

// replacement returns a hint to replace the misspelled source in the job's rule with source.
func (k *KeylessJob) replacement(misspelled, source string) Hint {
	from, to, advised := misspelled, source, source
	if key := k.rule.identity[keyIndex].key; key != "" {
		misspelled, from, to = key, key, KeyFor(source)
		advised = ifElse(to != "", "body."+to, source)
		if to == "" {
			from, to = keyField+": "+key, k.keyFields(source, "")
		}
	}
	k.policy.advisedSources.slot(advised).Store(true)
	return Hint{
		Advice: fmt.Sprintf("%s has not found %s in any job yet, but %s contains the write's key at %s",
			k.rule.at, misspelled, cmp.Or(k.task, "the job"), source),
		Change: fmt.Sprintf("unless other jobs do contain %s, fix the typo in %s: replace `%s` with `%s`", misspelled, k.rule.at, from, to),
	}
}

// sources returns the sources of all of the component's templates, as written in the policy file.
func (c component) sources() (all []string) {
	for _, t := range c.templates {
		for _, p := range t.parts {
			if p.source != nil {
				all = append(all, p.source.raw)
			}
		}
	}
	return all
}

// lastName returns the part of a source after its last dot.
func lastName(source string) string { return source[strings.LastIndex(source, ".")+1:] }

// minTypoLength is the shortest field name for which a one-character difference counts as a typo.
// Shorter names, such as id and ip, are often that similar by chance.
const minTypoLength = 3

// withoutSeparators removes underscores and hyphens, so that order_id, order-id and orderId are
// equal once lowercased.
var withoutSeparators = strings.NewReplacer("_", "", "-", "")

// looksMisspelled reports whether two field names or paths differ only in case and separators, or
// by a single edit. A different digit or an extra dot doesn't count as a typo, because it selects a
// different argument.
func looksMisspelled(written, found string) bool {
	sameShape := digitsOf(written) == digitsOf(found) && strings.Count(written, ".") == strings.Count(found, ".")
	if written == found || !sameShape {
		return false
	}
	written, found = strings.ToLower(written), strings.ToLower(found)
	sameLetters := withoutSeparators.Replace(written) == withoutSeparators.Replace(found)
	longEnough := lastName(written) == lastName(found) || max(len(lastName(written)), len(lastName(found))) >= minTypoLength
	return sameLetters || longEnough && WithinOneEdit(written, found)
}

func digitsOf(text string) string {
	return strings.Join(strings.FieldsFunc(text, func(r rune) bool { return !unicode.IsDigit(r) }), ".")
}
