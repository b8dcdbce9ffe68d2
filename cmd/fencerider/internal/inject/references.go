package inject

import (
	"regexp"
	"slices"
	"strings"
)

// maxExpanded limits how many bytes the expansion of $(NAME) references can add to one value.
// References beyond the limit are left unexpanded.
const maxExpanded = 4096

// anyReference matches a $(NAME) reference to a variable, or the escape sequence $$.
var anyReference = regexp.MustCompile(`\$\$|\$\(([\w.-]+)\)`)

func referenceTo(name string) string { return "$(" + name + ")" }

// expandedValues returns each variable's value with references to earlier variables expanded, as
// the kubelet would expand them. A variable that uses valueFrom has no visible value, so it maps to
// its own reference, $(NAME).
func expandedValues(env node) map[string]string {
	values := map[string]string{}
	for _, v := range env.items() {
		name, added := v.str("name"), 0
		if v.get("valueFrom").exists() {
			values[name] = referenceTo(name)
			continue
		}
		values[name] = anyReference.ReplaceAllStringFunc(v.str("value"), func(found string) string {
			value, known := values[strings.Trim(found, "$()")]
			if added += len(value); !known || added > maxExpanded {
				return found
			}
			return value
		})
	}
	return values
}

// cutBase splits a value that starts with a reference, such as $(COUCHDB_URL)/results, into the
// variable's name and the rest. base is empty if the value doesn't start with a reference.
func cutBase(value string) (base, rest string) {
	m := anyReference.FindStringSubmatch(value)
	if m == nil || m[1] == "" || !strings.HasPrefix(value, m[0]) {
		return "", value
	}
	return m[1], value[len(m[0]):]
}

// firstUse returns the index of the first variable in env whose value refers to $(name), or -1 if
// there is none.
func firstUse(env node, name string) int {
	return slices.IndexFunc(env.items(), func(v node) bool { return strings.Contains(v.str("value"), referenceTo(name)) })
}
