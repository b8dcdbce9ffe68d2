package policy

import (
	"bytes"
	_ "embed"
)

// schema is the JSON Schema of a policy file, for editors and external validators. The parser
// doesn't use it, because the parser checks more and reports errors with line numbers.
//
//go:embed schema.json
var schema []byte

// Schema returns the JSON Schema (2020-12) of a policy file. Every file that [Parse] accepts is
// valid against the schema, but the reverse isn't true. For example, only Parse detects unreachable
// rules and missing identity components.
func Schema() []byte { return bytes.Clone(schema) }
