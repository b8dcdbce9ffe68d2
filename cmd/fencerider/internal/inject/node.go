package inject

import (
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"
)

// node wraps a YAML node of a manifest. The zero value represents a missing or null field, and is
// safe to read from.
type node struct{ *yaml.Node }

// text returns a string node. It is quoted because Kubernetes would parse a bare word such as "on"
// as a boolean.
func text(s string) node {
	return node{&yaml.Node{Kind: yaml.ScalarNode, Tag: "!!str", Value: s, Style: yaml.DoubleQuotedStyle}}
}

// plain returns an unquoted scalar node, whose type YAML infers from s.
func plain(s string) node { return node{&yaml.Node{Kind: yaml.ScalarNode, Value: s}} }

func number(n int) node { return plain(strconv.Itoa(n)) }

// parse parses a single YAML value and strips its comments.
func parse(s string) (node, error) {
	var doc yaml.Node
	if err := yaml.Unmarshal([]byte(s), &doc); err != nil || len(doc.Content) == 0 {
		return node{}, err
	}
	n, err := expand(node{doc.Content[0]})
	return n.withoutComments(), err
}

// mustParse parses YAML that is built into the program, and panics if it is invalid.
func mustParse(s string) node {
	n, err := parse(s)
	if err != nil {
		panic("inject: " + err.Error())
	}
	return n
}

// expand returns a copy of n with aliases and merge keys resolved, so that editing one field can't
// change another.
func expand(n node) (node, error) {
	// Decode first as a validity check: the decoder rejects duplicate keys, circular aliases and
	// excessive alias expansion.
	var value any
	if err := n.Decode(&value); err != nil {
		return node{}, err
	}
	return n.clone(), nil
}

// clone returns a deep copy of n in which aliases and merge keys are replaced by their content.
func (n node) clone() node {
	if n.is(yaml.AliasNode) {
		return node{n.Alias}.clone().withCommentsOf(n)
	}
	out := node{new(*n.Node)}
	out.Anchor, out.Content = "", nil
	for _, child := range n.Content {
		out.Content = append(out.Content, node{child}.clone().Node)
	}
	if i := out.index("<<"); i >= 0 && out.Content[i].Tag == "!!merge" {
		merged := out.get("<<")
		comment := strings.TrimSpace(out.Content[i].HeadComment + "\n" + out.Content[i+1].LineComment)
		out.remove("<<")
		for _, from := range append(merged.items(), merged) {
			for _, key := range from.keys() {
				if at := from.index(key); out.index(key) < 0 {
					out.Content = append(out.Content, from.Content[at:at+2]...)
					from.Content[at].HeadComment, comment = comment, ""
				}
			}
		}
	}
	return out
}

func (n node) withCommentsOf(old node) node {
	n.HeadComment, n.LineComment, n.FootComment = old.HeadComment, old.LineComment, old.FootComment
	return n
}

func (n node) withoutComments() node {
	n.walk(func(n node) { n.HeadComment, n.LineComment, n.FootComment = "", "", "" })
	return n
}

// walk calls visit for n and for each of its descendants.
func (n node) walk(visit func(node)) {
	if !n.exists() {
		return
	}
	visit(n)
	for _, child := range n.Content {
		node{child}.walk(visit)
	}
}

func (n node) exists() bool { return n.Node != nil }

func (n node) is(kind yaml.Kind) bool { return n.exists() && n.Kind == kind }

// index returns the position of key in n.Content, or -1 if n isn't a mapping with that key.
func (n node) index(key string) int {
	for i := 0; n.is(yaml.MappingNode) && i < len(n.Content); i += 2 {
		if n.Content[i].Value == key {
			return i
		}
	}
	return -1
}

func (n node) keys() []string {
	var keys []string
	for i := 0; n.is(yaml.MappingNode) && i < len(n.Content); i += 2 {
		keys = append(keys, n.Content[i].Value)
	}
	return keys
}

func (n node) get(path ...string) node {
	for _, key := range path {
		i := n.index(key)
		if i < 0 || n.Content[i+1].ShortTag() == "!!null" {
			return node{}
		}
		n = node{n.Content[i+1]}
	}
	return n
}

// str returns the text of the scalar at path, or "" if the field is missing or isn't a scalar.
func (n node) str(path ...string) string {
	if n = n.get(path...); n.is(yaml.ScalarNode) {
		return n.Value
	}
	return ""
}

func (n node) isTrue(key string) bool {
	var b bool
	return n.get(key).exists() && n.get(key).Decode(&b) == nil && b
}

// integer returns the integer at key, or byDefault if the key is missing. ok is false if the value
// isn't an integer.
func (n node) integer(key string, byDefault int) (value int, ok bool) {
	ok = !n.get(key).exists() || n.get(key).Decode(&byDefault) == nil
	return byDefault, ok
}

func (n node) items() []node {
	var items []node
	for i := 0; n.is(yaml.SequenceNode) && i < len(n.Content); i++ {
		items = append(items, node{n.Content[i]})
	}
	return items
}

// named returns the list item whose "name" field equals name. If there are several, it returns the
// last, as Kubernetes does for environment variables.
func (n node) named(name string) node {
	for _, item := range slices.Backward(n.items()) {
		if item.str("name") == name {
			return item
		}
	}
	return node{}
}

// set assigns value to key in a mapping. If value is the zero node, it removes the key.
func (n node) set(key string, value node) {
	i := n.index(key)
	switch {
	case !value.exists():
		n.remove(key)
	case i < 0:
		n.Content = append(n.Content, plain(key).Node, value.Node)
	default:
		n.Content[i+1] = value.withCommentsOf(node{n.Content[i+1]}).Node
	}
}

func (n node) remove(keys ...string) {
	for _, key := range keys {
		if i := n.index(key); i >= 0 {
			n.Content = slices.Delete(n.Content, i, i+2)
		}
	}
}

// prune removes each of the given keys whose value is an empty mapping or list.
func (n node) prune(keys ...string) {
	for _, key := range keys {
		if child := n.get(key); child.exists() && len(child.Content) == 0 {
			n.remove(key)
		}
	}
}

// mapping returns the mapping at key, creating it if necessary.
func (n node) mapping(key string) node { return n.child(key, yaml.MappingNode) }

// list returns the list at key, creating it if necessary.
func (n node) list(key string) node { return n.child(key, yaml.SequenceNode) }

func (n node) child(key string, kind yaml.Kind) node {
	if old := n.get(key); !old.is(kind) || len(old.Content) == 0 {
		n.set(key, node{&yaml.Node{Kind: kind}})
	}
	return n.get(key)
}

// put appends item to a list, or replaces the existing item that has the same name.
func (n node) put(item node) {
	if old := n.named(item.str("name")); old.exists() {
		*old.Node = *item.withCommentsOf(old).Node
	} else {
		n.Content = append(n.Content, item.Node)
	}
}

// drop removes all items called name from the list at key. If that leaves the list empty, it
// removes the list too.
func (n node) drop(key, name string) {
	if list := n.get(key); list.is(yaml.SequenceNode) {
		list.Content = slices.DeleteFunc(list.Content, func(item *yaml.Node) bool { return node{item}.str("name") == name })
		n.prune(key)
	}
}
