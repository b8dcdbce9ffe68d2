package inject

import (
	"regexp"
	"slices"
	"strings"
)

// maxExpanded bounds the text that references add to one value. Further references stay as they are.
const maxExpanded = 4096

// anyReference matches a reference to a variable, or the escape that prevents one.
var anyReference = regexp.MustCompile(`\$\$|\$\(([\w.-]+)\)`)

func referenceTo(name string) string { return "$(" + name + ")" }

// expandedValues returns the values of variables as the kubelet builds them from earlier ones. A value that the manifest does
// not show is a reference to its variable.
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

// cutBase returns the variable with which a value begins, as in $(COUCHDB_URL)/results, and the rest of the value.
func cutBase(value string) (base, rest string) {
	m := anyReference.FindStringSubmatch(value)
	if m == nil || m[1] == "" || !strings.HasPrefix(value, m[0]) {
		return "", value
	}
	return m[1], value[len(m[0]):]
}

// firstUse returns the position of the first variable that is built from another one, or -1.
func firstUse(env node, name string) int {
	return slices.IndexFunc(env.items(), func(v node) bool { return strings.Contains(v.str("value"), referenceTo(name)) })
}
