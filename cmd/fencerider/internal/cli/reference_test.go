package cli

import (
	"encoding/json"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/policy"
)

// rows returns the tables of a page below a heading, or all of them. Each name in backquotes in the first column leads to the
// other columns of its row.
func rows(t *testing.T, page, heading string) map[string]string {
	t.Helper()
	text := manual(t)[filepath.Join("..", "..", "..", "..", "docs", page)]
	if heading != "" {
		_, text, _ = strings.Cut(text, "\n## "+heading+"\n")
		text, _, _ = strings.Cut(text, "\n## ")
	}
	found := map[string]string{}
	for _, row := range regexp.MustCompile(`(?m)^\| (.*?) \| (.*) \|$`).FindAllStringSubmatch(text, -1) {
		for _, name := range regexp.MustCompile("`([a-z].*?)`").FindAllStringSubmatch(row[1], -1) {
			found[name[1]] = row[2]
		}
	}
	return found
}

// schemaNode has the parts of a JSON Schema that say which fields and keywords a policy has.
type schemaNode struct {
	Ref        string                 `json:"$ref"`
	Defs       map[string]*schemaNode `json:"$defs"`
	Properties map[string]*schemaNode
	Items      *schemaNode
	Enum       []json.RawMessage
	Const      json.RawMessage
}

// addFields adds each field below a node to fields, with its keywords. The components of an identity go by their own names.
func (root *schemaNode) addFields(node *schemaNode, path string, fields map[string][]string) {
	if node == nil {
		return
	}
	for _, keyword := range append(node.Enum, node.Const) {
		if keyword != nil {
			fields[path] = append(fields[path], strings.Trim(string(keyword), `"`))
		}
	}
	root.addFields(root.Defs[strings.TrimPrefix(node.Ref, "#/$defs/")], path, fields)
	root.addFields(node.Items, path, fields)

	hasComponents := path == "defaults" || strings.HasSuffix(path, ".identity")
	for name, field := range node.Properties {
		if path != "" && !hasComponents {
			name = path + "." + name
		}
		fields[name] = nil
		root.addFields(field, name, fields)
	}
}

// referenceEntryOf returns the heading of docs/policy.md that describes a field, and the field's name there.
func referenceEntryOf(path string) (heading, name string) {
	for prefix, heading := range map[string]string{"rabbit.acks.": "Rules for jobs", "rabbit.rules.": "Rules for writes", "couch.rules.": "Rules for writes"} {
		if name, found := strings.CutPrefix(path, prefix); found {
			return heading, name
		}
	}
	if isComponent := regexp.MustCompile(`_(id|namespace|name|class)$`).MatchString(path); isComponent {
		return "Identities", path
	}
	return "The file", path
}

func TestReferenceHasEveryFieldOfAPolicy(t *testing.T) {
	var schema schemaNode
	require.NoError(t, json.Unmarshal(policy.Schema(), &schema))
	fields := map[string][]string{}
	schema.addFields(&schema, "", fields)
	delete(fields, "rabbit")
	delete(fields, "couch")

	described := map[string]bool{}
	for path, keywords := range fields {
		heading, name := referenceEntryOf(path)
		table := rows(t, "policy.md", heading)
		if dot := strings.LastIndex(name, "."); table[name] == "" && dot > 0 {
			// The row of a mapping describes its fields.
			name, keywords = name[:dot], append(keywords, name[dot+1:])
		}
		described[heading+name] = true
		assert.Regexp(t, `^\S.* \| \S`, table[name], "%s needs its default and its meaning", path)
		for _, keyword := range keywords {
			assert.Contains(t, table[name], "`"+keyword+"`", "the row of %s", path)
		}
	}

	for _, heading := range []string{"The file", "Rules for jobs", "Rules for writes", "Identities"} {
		for name := range rows(t, "policy.md", heading) {
			assert.True(t, described[heading+name], "%s: a policy has no field %s", heading, name)
		}
	}
}
