package cli

import (
	"encoding/json"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/starintel/fencerider/fence/policy"
)

// usedFields returns the fields below a node of a policy, under the names of [schemaNode.addFields].
func usedFields(node *yaml.Node, path string) (fields []string) {
	if node.Kind != yaml.MappingNode {
		for _, item := range node.Content {
			fields = append(fields, usedFields(item, path)...)
		}
		return fields
	}
	hasComponents := path == "defaults" || strings.HasSuffix(path, ".identity")
	for pair := range slices.Chunk(node.Content, 2) {
		name := pair[0].Value
		if path != "" && !hasComponents {
			name = path + "." + name
		}
		fields = append(append(fields, name), usedFields(pair[1], name)...)
	}
	return fields
}

func TestEveryFieldOfAPolicyHasAnExample(t *testing.T) {
	var schema schemaNode
	require.NoError(t, json.Unmarshal(policy.Schema(), &schema))
	missing := map[string][]string{}
	schema.addFields(&schema, "", missing)
	page := manual(t)[filepath.Join("..", "..", "..", "..", "docs", "policy.md")]

	for _, example := range regexp.MustCompile(`(?m)^    version: \d\n(?:    .*\n)+`).FindAllString(page, -1) {
		parsed, err := policy.Parse([]byte(example), policy.ParseOptions{})
		require.NoError(t, err, example)
		assert.Empty(t, parsed.Warnings(), example)

		var root yaml.Node
		require.NoError(t, yaml.Unmarshal([]byte(example), &root))
		for _, field := range usedFields(&root, "") {
			delete(missing, field)
		}
	}

	assert.Empty(t, slices.Sorted(maps.Keys(missing)), "no example of docs/policy.md has these fields")
}
