package policy

import (
	"cmp"
	"fmt"
	"strings"
	"unicode"

	"github.com/starintel/fencerider/fence/celery"
)

// correction returns the advice to correct the job's rule, or the zero value. The rule must have found its key in no job, and
// this job must have a target under a similar name.
func (k *KeylessJob) correction(keyValue string) Hint {
	if k.policy.matched.slot(k.rule.at).Load() {
		return Hint{}
	}
	places := k.soleKeySources(keyValue)
	wholePath := func(source string) string { return source }
	for _, partOf := range []func(string) string{wholePath, lastName} {
		for _, place := range places {
			if k.resolveErr.Component == keyField {
				place = celery.AsKeyword(k.parameters, place) // only a key finds a position by its name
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

// replacement returns the advice to read one source in place of a misspelt one.
func (k *KeylessJob) replacement(misspelt, source string) Hint {
	from, to, advised := misspelt, source, source
	if key := k.rule.identity[keyIndex].key; key != "" {
		misspelt, from, to = key, key, KeyFor(source)
		advised = ifElse(to != "", "body."+to, source)
		if to == "" {
			from, to = keyField+": "+key, k.keyFields(source, "")
		}
	}
	k.policy.advisedSources.slot(advised).Store(true)
	return Hint{
		Advice: fmt.Sprintf("%s has found %s in no job, and %s has the write's key at %s", k.rule.at, misspelt, cmp.Or(k.task, "the job"), source),
		Change: fmt.Sprintf("unless other jobs have %s, correct %s: replace `%s` by `%s`", misspelt, k.rule.at, from, to),
	}
}

// sources returns the sources of all alternatives, as they are written.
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

// minTypoLength is the length of the shortest name in which one slip counts as a typo. Shorter names, such as id and ip, are all alike.
const minTypoLength = 3

// withoutSeparators removes the characters in which order_id, order-id and orderId differ in lower case.
var withoutSeparators = strings.NewReplacer("_", "", "-", "")

// looksMisspelled reports whether two names or paths differ only in their style, or by one slip. Another digit or a further
// dot is no slip, since it selects another argument.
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
