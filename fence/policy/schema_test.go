package policy

import (
	"bytes"
	"encoding/json"
	"fmt"
	"go/ast"
	goparser "go/parser"
	"go/token"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/santhosh-tekuri/jsonschema/v6"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/starintel/fencerider/leaseclient"
)

// compiled returns the schema as a validator.
func compiled(t testing.TB) *jsonschema.Schema {
	t.Helper()
	doc, err := jsonschema.UnmarshalJSON(bytes.NewReader(Schema()))
	require.NoError(t, err)
	c := jsonschema.NewCompiler()
	require.NoError(t, c.AddResource("policy.json", doc))
	s, err := c.Compile("policy.json")
	require.NoError(t, err)
	return s
}

// valueOf converts YAML to the values of JSON, as an editor does.
func valueOf(n *yaml.Node) any {
	switch n.Kind {
	case yaml.DocumentNode:
		return valueOf(n.Content[0])
	case yaml.MappingNode:
		m := map[string]any{}
		for i := 0; i+1 < len(n.Content); i += 2 {
			m[n.Content[i].Value] = valueOf(n.Content[i+1])
		}
		return m
	case yaml.SequenceNode:
		list := []any{}
		for _, c := range n.Content {
			list = append(list, valueOf(c))
		}
		return list
	default:
		// A scalar; aliases are not allowed in a policy.
	}
	switch n.Tag {
	case "!!null":
		return nil
	case "!!bool":
		return n.Value == "true"
	case "!!int", "!!float":
		if json.Valid([]byte(n.Value)) {
			return json.Number(n.Value)
		}
	}
	return n.Value
}

// bySchema validates a file against the schema.
func bySchema(s *jsonschema.Schema, file string) error {
	var n yaml.Node
	if err := yaml.Unmarshal([]byte(file), &n); err != nil || n.Kind == 0 {
		return fmt.Errorf("not YAML: %w", err)
	}
	return s.Validate(valueOf(&n))
}

// policiesOfTests returns every text of the project that Parse accepts: literals
// in tests, files of test data, and the example in the manual.
func policiesOfTests(t *testing.T) map[string]string {
	t.Helper()
	out := map[string]string{}
	add := func(where, text string) {
		if _, err := Parse([]byte(text), ParseOptions{}); err == nil {
			out[where] = text
		}
	}
	root := filepath.Join("..", "..")
	err := filepath.WalkDir(root, func(path string, d os.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() {
			if name := d.Name(); name == "node_modules" || name != ".." && strings.HasPrefix(name, ".") {
				return filepath.SkipDir
			}
			return nil
		}
		switch {
		case strings.HasSuffix(path, "_test.go"):
			file, err := goparser.ParseFile(token.NewFileSet(), path, nil, 0)
			if err != nil {
				return err
			}
			ast.Inspect(file, func(n ast.Node) bool {
				if lit, ok := n.(*ast.BasicLit); ok && lit.Kind == token.STRING && (strings.Contains(lit.Value, "version: 1") || strings.Contains(lit.Value, "version: 2")) {
					if text, err := strconv.Unquote(lit.Value); err == nil {
						add(fmt.Sprintf("%s@%d", path, lit.Pos()), text)
					}
				}
				return true
			})
		case filepath.Base(filepath.Dir(path)) == "testdata" && strings.HasSuffix(path, ".yaml"):
			b, err := os.ReadFile(path)
			if err != nil {
				return err
			}
			add(path, string(b))
		}
		return nil
	})
	require.NoError(t, err)
	page, err := os.ReadFile(filepath.Join(root, "docs", "policy.md"))
	require.NoError(t, err)
	block := regexp.MustCompile(`(?m)^    version: \d\n(?:    .*\n)+`).FindString(string(page))
	add("docs/policy.md", regexp.MustCompile(`(?m)^    `).ReplaceAllString(block, ""))
	return out
}

func TestSchemaAcceptsWhatParseAccepts(t *testing.T) {
	s := compiled(t)
	policies := policiesOfTests(t)
	if policies["docs/policy.md"] == "" || len(policies) < 10 {
		t.Fatalf("found the policies %v", slices.Sorted(maps.Keys(policies)))
	}
	for where, text := range policies {
		assert.NoError(t, bySchema(s, text), where)
	}
	rule := "version: \"1\"\ndefaults: {tenant_id: a, program_id: b, actor_name: c, target_namespace: 7}\n"
	for _, text := range []string{
		rule + "couch: {rules: [{database: d, documents: 2024, identity: {target_id: 'a{{b}}-{any:doc.a\\}\\.b.c}'}}]}\n",
		rule + "couch: {rules: [{database: 'a?', documents: '_design/\\**', fence: off, locks: exclusive, unstamped: refuse}]}\n",
		rule + "couch: {stamp: 1st, stamp_on_reads: show, open: [{database: '', endpoints: []}]}\n",
		rule + "couch: {stamp: [extensions, _fence.x]}\n",
		rule + "rabbit: {rules: [{exchange: '', routing_key: '#.a..*', identity: {target_id: '{routing_key[254]}{header.x-\\}}'}}]}\n",
		rule + "couch: {rules: [{database: a, identity: {target_id: x}, acquire: on_write}, {database: b, identity: {target_id: x}, acquire: worker}]}\n",
		rule + "rabbit: {acks: [{queue: '*', identity: {target_id: '{queue}.{sha256:routing_key}'}}]}\n",
	} {
		_, err := Parse([]byte(text), ParseOptions{})
		assert.NoError(t, err, "Parse refuses %s", text)
		assert.NoError(t, bySchema(s, text), text)
	}
}

func TestSchemaAndParseRefuse(t *testing.T) {
	s := compiled(t)
	rule := "version: 1\ndefaults: {tenant_id: a, program_id: b, actor_name: c, target_namespace: n}\n"
	for name, file := range map[string]string{
		"unknown key":               "version: 1\ncouhc: {}\n",
		"unknown key of couch":      "version: 1\ncouch: {rule: []}\n",
		"unknown key in a rule":     rule + "couch: {rules: [{database: x, fence: off, lock: shared}]}\n",
		"unknown component":         rule + "couch: {rules: [{database: x, identity: {target_id: a, tenant: b}}]}\n",
		"no version":                "couch: {}\n",
		"other version":             "version: 3\n",
		"version is a list":         "version: [1]\n",
		"not a mapping":             "- a\n",
		"couch is a text":           "version: 1\ncouch: deny\n",
		"couch is empty":            "version: 1\ncouch:\n",
		"rules are a mapping":       "version: 1\ncouch: {rules: {database: x, fence: off}}\n",
		"a rule is a text":          "version: 1\ncouch: {rules: [x]}\n",
		"unmatched":                 "version: 1\nrabbit: {unmatched: allow}\n",
		"refusal":                   "version: 1\nrabbit: {refusal: close}\n",
		"unmatched is empty":        "version: 1\ncouch: {unmatched: }\n",
		"locks":                     rule + "couch: {rules: [{database: x, identity: {target_id: a}, locks: none}]}\n",
		"unstamped":                 rule + "couch: {rules: [{database: x, identity: {target_id: a}, unstamped: yes}]}\n",
		"acquire":                   rule + "couch: {rules: [{database: x, identity: {target_id: a}, acquire: on_read}]}\n",
		"acquire of messages":       rule + "rabbit: {rules: [{exchange: x, identity: {target_id: a}, acquire: on_delivery}]}\n",
		"stamp on reads":            "version: 1\ncouch: {stamp_on_reads: never}\n",
		"stamp":                     "version: 1\ncouch: {stamp: _fence}\n",
		"path of the stamp":         "version: 2\ncouch: {stamp: [_extensions, fence]}\n",
		"empty path of the stamp":   "version: 2\ncouch: {stamp: []}\n",
		"fence on":                  rule + "couch: {rules: [{database: x, fence: on}]}\n",
		"endpoint":                  "version: 1\ncouch: {open: [{database: x, endpoints: [_everything]}]}\n",
		"opening without endpoints": "version: 1\ncouch: {open: [{database: x}]}\n",
		"no database":               rule + "couch: {rules: [{identity: {target_id: a}}]}\n",
		"empty database":            rule + "couch: {rules: [{database: '', identity: {target_id: a}}]}\n",
		"database is a list":        rule + "couch: {rules: [{database: [x], identity: {target_id: a}}]}\n",
		"no exchange":               rule + "rabbit: {rules: [{identity: {target_id: a}}]}\n",
		"no queue":                  rule + "rabbit: {acks: [{identity: {target_id: a}}]}\n",
		"both":                      rule + "couch: {rules: [{database: x, fence: off, identity: {target_id: a}}]}\n",
		"lease beside identity":     rule + "couch: {rules: [{database: x, lease: in_hand, identity: {target_id: a}}]}\n",
		"unknown lease":             rule + "rabbit: {rules: [{exchange: x, lease: any}]}\n",
		"on_loss":                   rule + "rabbit: {acks: [{queue: x, identity: {target_id: a}, acquire: on_delivery, on_loss: drop}]}\n",
		"per_target":                rule + "rabbit: {acks: [{queue: x, identity: {target_id: a}, acquire: on_delivery, per_target: 2}]}\n",
		"unidentified":              rule + "rabbit: {acks: [{queue: x, identity: {target_id: a}, acquire: on_delivery, unidentified: drop}]}\n",
		"unnamed":                   rule + "rabbit: {rules: [{exchange: x, identity: {target_id: a}, unnamed: pass}]}\n",
		"yield_after":               rule + "rabbit: {acks: [{queue: x, identity: {target_id: a}, acquire: on_delivery, yield_after: 600}]}\n",
		"half a lease":              rule + "rabbit: {acks: [{queue: x, identity: {target_id: a}, acquire: on_delivery, adopt: {lease_id: '{body.l}'}}]}\n",
		"empty when":                rule + "rabbit: {acks: [{queue: x, when: {}, fence: off}]}\n",
		"when of a document":        rule + "rabbit: {acks: [{queue: x, when: {doc.a: b}, fence: off}]}\n",
		"when without a pattern":    rule + "rabbit: {acks: [{queue: x, when: {type: []}, fence: off}]}\n",
		"neither":                   rule + "rabbit: {rules: [{exchange: x}]}\n",
		"pattern":                   rule + "couch: {rules: [{database: 'a\\b', fence: off}]}\n",
		"topic":                     rule + "rabbit: {rules: [{exchange: x, routing_key: 'a*', fence: off}]}\n",
		"default with a source":     "version: 1\ndefaults: {tenant_id: '{database}'}\n",
		"source of the other side":  rule + "couch: {rules: [{database: x, identity: {target_id: '{routing_key}'}}]}\n",
		"source of a document":      rule + "rabbit: {acks: [{queue: x, identity: {target_id: '{doc.id}'}}]}\n",
		"unknown source":            rule + "rabbit: {rules: [{exchange: x, identity: {target_id: '{nonsense}'}}]}\n",
		"header without a name":     rule + "rabbit: {rules: [{exchange: x, identity: {target_id: '{header.}'}}]}\n",
		"empty segment":             rule + "couch: {rules: [{database: x, identity: {target_id: '{doc.a..b}'}}]}\n",
		"open brace":                rule + "couch: {rules: [{database: x, identity: {target_id: '{doc._id'}}]}\n",
		"closing brace":             rule + "couch: {rules: [{database: x, identity: {target_id: 'a}'}}]}\n",
		"no alternative":            rule + "couch: {rules: [{database: x, identity: {target_id: []}}]}\n",
		"list in a list":            rule + "couch: {rules: [{database: x, identity: {target_id: [[a]]}}]}\n",
		"two forms":                 rule + "couch: {rules: [{database: x, identity: {target_id: '{sha256:any:doc.a}'}}]}\n",
		"job from the hand":         rule + "rabbit: {acks: [{queue: x, identity: {target_id: '{in_hand}'}}]}\n",
		"empty template":            rule + "couch: {rules: [{database: x, identity: {target_id: ''}}]}\n",
		"template is a mapping":     rule + "couch: {rules: [{database: x, identity: {target_id: {doc: a}}}]}\n",
	} {
		if _, err := Parse([]byte(file), ParseOptions{}); err == nil {
			t.Errorf("%s: Parse accepts it", name)
		}
		if err := bySchema(s, file); err == nil {
			t.Errorf("%s: the schema accepts it", name)
		}
	}
}

// TestSchemaKeysAreTheParsers asks the parser for its keys, with one it cannot
// know, at every place of a file.
func TestSchemaKeysAreTheParsers(t *testing.T) {
	var doc struct {
		Properties map[string]any `json:"properties"`
		Defs       map[string]struct {
			Properties map[string]any `json:"properties"`
		} `json:"$defs"`
	}
	require.NoError(t, json.Unmarshal(Schema(), &doc))
	objects := map[string]map[string]any{"": doc.Properties}
	for name, d := range doc.Defs {
		if d.Properties != nil {
			objects[name] = d.Properties
		}
	}
	known := regexp.MustCompile(`unknown field "\?"; valid fields are (.*)`)
	for name, file := range map[string]string{
		"": "version: 1\n? '?'\n", "defaults": "defaults: {'?': x}", "couch": "couch: {'?': x}", "rabbit": "rabbit: {'?': x}",
		"couchRule": "couch: {rules: [{'?': x}]}", "rabbitRule": "rabbit: {rules: [{'?': x}]}", "ackRule": "rabbit: {acks: [{'?': x}]}",
		"opening": "couch: {open: [{'?': x}]}", "couchIdentity": "couch: {rules: [{identity: {'?': x}}]}",
		"came":           "rabbit: {acks: [{adopt: {'?': x}}]}",
		"couchBorrowed":  "couch: {rules: [{adopt: {'?': x}}]}",
		"rabbitBorrowed": "rabbit: {rules: [{adopt: {'?': x}}]}",
		"rabbitIdentity": "rabbit: {rules: [{identity: {'?': x}}]}", "ackIdentity": "rabbit: {acks: [{identity: {'?': x}}]}",
	} {
		_, err := Parse([]byte(file), ParseOptions{})
		m := known.FindStringSubmatch(fmt.Sprint(err))
		if m == nil {
			t.Errorf("%s: the error lists no known keys: %v", file, err)
			continue
		}
		want := strings.Split(m[1], ", ")
		slices.Sort(want)
		if got := slices.Sorted(maps.Keys(objects[name])); !slices.Equal(got, want) {
			t.Errorf("%q: the schema has %v, the parser %v", name, got, want)
		}
		delete(objects, name)
	}
	if len(objects) > 0 {
		t.Errorf("the schema has objects that the parser does not read: %v", slices.Sorted(maps.Keys(objects)))
	}
	// A mapping that the parser learns to read must be added here and there: ten
	// places read one, and the one of identities serves three sides.
	var reads int
	for _, f := range []string{"parse.go", "acks.go", "messagelease.go", "identity.go"} {
		b, err := os.ReadFile(f)
		require.NoError(t, err)
		reads += strings.Count(string(b), "p.object(")
	}
	if reads != 10 {
		t.Errorf("the parser reads mappings at %d places, not at 10: does the schema have them?", reads)
	}
}

// TestSchemaIsClosedAndDescribed looks at every part of the schema, and at the
// lists and bounds that the code has, too.
func TestSchemaIsClosedAndDescribed(t *testing.T) {
	var doc map[string]any
	require.NoError(t, json.Unmarshal(Schema(), &doc))
	var walk func(at string, v any)
	walk = func(at string, v any) {
		switch v := v.(type) {
		case []any:
			for i, x := range v {
				walk(fmt.Sprintf("%s[%d]", at, i), x)
			}
		case map[string]any:
			if v["type"] == "object" && v["additionalProperties"] != false {
				t.Errorf("%s is open", at)
			}
			if n, ok := v["maxItems"].(float64); ok && n != maxRules && (at != "schema.$defs.couch.properties.stamp" || n != maxPathNames) &&
				(!strings.Contains(at, "Component.") || n != maxAlternatives) {
				t.Errorf("%s takes %v entries", at, n)
			}
			if p, ok := v["properties"].(map[string]any); ok {
				for name, x := range p {
					m, _ := x.(map[string]any)
					ref, _ := m["$ref"].(string)
					defs, _ := doc["$defs"].(map[string]any)
					target, _ := defs[strings.TrimPrefix(ref, "#/$defs/")].(map[string]any)
					if m["description"] == nil && target["description"] == nil {
						t.Errorf("%s.%s is not described", at, name)
					}
				}
			}
			for k, x := range v {
				walk(at+"."+k, x)
			}
		}
	}
	walk("schema", doc)

	var lists struct {
		Defs struct {
			Glob  struct{ MaxLength int }
			Couch struct {
				Properties struct{ Stamp struct{ MaxLength int } }
			}
			CouchTemplate struct{ MaxLength int }
			Opening       struct {
				Properties struct {
					Endpoints struct {
						Items struct{ Enum []Endpoint }
					}
				}
			}
		} `json:"$defs"`
	}
	require.NoError(t, json.Unmarshal(Schema(), &lists))
	d := lists.Defs
	if !slices.Equal(d.Opening.Properties.Endpoints.Items.Enum, Endpoints()) {
		t.Errorf("endpoints %v", d.Opening.Properties.Endpoints.Items.Enum)
	}
	if d.Glob.MaxLength != maxPatternBytes || d.CouchTemplate.MaxLength != maxTemplateBytes || d.Couch.Properties.Stamp.MaxLength != leaseclient.MaxIdentifierBytes {
		t.Errorf("bounds %+v", d)
	}
}
