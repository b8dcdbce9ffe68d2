package cli

import (
	"encoding/json"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/policy"
)

// entries returns the text below each heading of a reference that is a name in backquotes, by that name.
func entries(t *testing.T, page string) map[string]string {
	t.Helper()
	found := map[string]string{}
	for _, section := range strings.Split(manual(t)[filepath.Join("..", "..", "..", "..", "docs", page)], "\n### `")[1:] {
		name, text, _ := strings.Cut(section, "`\n")
		found[name], _, _ = strings.Cut(text, "\n##")
	}
	return found
}

// subcommands returns all commands below a command that users see.
func subcommands(parent *cobra.Command) (all []*cobra.Command) {
	for _, cmd := range parent.Commands() {
		if !cmd.Hidden {
			all = append(append(all, cmd), subcommands(cmd)...)
		}
	}
	return all
}

func TestReferenceHasEveryCommandAndFlag(t *testing.T) {
	reference := entries(t, "commands.md")
	documentedFlag := regexp.MustCompile("`--([a-z-]+)")

	var commands []string
	for _, cmd := range subcommands(newRoot(nil)) {
		commands = append(commands, cmd.CommandPath())
		var flags, documented []string
		cmd.LocalFlags().VisitAll(func(flag *pflag.Flag) {
			if !flag.Hidden {
				flags = append(flags, flag.Name)
			}
		})
		for _, cell := range regexp.MustCompile(`(?m)^\| [^|]*`).FindAllString(reference[cmd.CommandPath()], -1) {
			for _, flag := range documentedFlag.FindAllStringSubmatch(cell, -1) {
				documented = append(documented, flag[1])
			}
		}
		assert.ElementsMatch(t, flags, documented, "the flags of `%s` in docs/commands.md", cmd.CommandPath())
	}

	assert.ElementsMatch(t, commands, slices.Collect(maps.Keys(reference)), "the headings of docs/commands.md")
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

func TestReferenceHasEveryFieldOfAPolicy(t *testing.T) {
	reference := entries(t, "policy.md")
	var schema schemaNode
	require.NoError(t, json.Unmarshal(policy.Schema(), &schema))
	fields := map[string][]string{}
	schema.addFields(&schema, "", fields)

	require.ElementsMatch(t, slices.Collect(maps.Keys(fields)), slices.Collect(maps.Keys(reference)), "the headings of docs/policy.md")

	for name, keywords := range fields {
		text := reference[name]
		assert.Regexp(t, `^\nDefault: .+\n\n\S`, text, "%s needs its default and its meaning", name)
		for _, keyword := range keywords {
			assert.Contains(t, text, "`"+keyword+"`", "%s lacks a value", name)
		}

		example := regexp.MustCompile(`(?m)^    `).ReplaceAllString(regexp.MustCompile(`(?m)(^    .*\n)+`).FindString(text), "")
		assert.Contains(t, example, name[strings.LastIndex(name, ".")+1:]+":", "%s needs an example", name)
		_, err := policy.Parse([]byte("version: 2\n"+strings.TrimPrefix(example, "version: 2\n")), policy.ParseOptions{})
		assert.NoError(t, err, "the example of %s", name)
	}
}
