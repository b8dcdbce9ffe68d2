package api_test

import (
	"bytes"
	"strings"
	"sync"
	"testing"

	"github.com/santhosh-tekuri/jsonschema/v6"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/proxy/api"
)

// documentedBody names a body in the served document. Its part is "requestBody" or "responses/STATUS".
type documentedBody struct{ path, part string }

// location returns the address of the body's schema.
func (b documentedBody) location() string {
	path := strings.ReplaceAll(b.path, "/", "~1")
	return "openapi.json#/paths/" + path + "/post/" + b.part + "/content/application~1json/schema"
}

// schemas has the schema of each body of the served document.
var schemas = sync.OnceValue(func() map[documentedBody]*jsonschema.Schema {
	served, err := jsonschema.UnmarshalJSON(bytes.NewReader(api.OpenAPISpec()))
	if err != nil {
		panic(err)
	}
	compiler := jsonschema.NewCompiler()
	compiler.AssertFormat()
	if err := compiler.AddResource("openapi.json", served); err != nil {
		panic(err)
	}

	all := map[documentedBody]*jsonschema.Schema{}
	add := func(body documentedBody) { all[body] = compiler.MustCompile(body.location()) }
	for path, methods := range openAPISpec().Paths {
		post, ok := methods["post"]
		if !ok {
			continue
		}
		add(documentedBody{path, "requestBody"})
		for status := range post.Responses {
			add(documentedBody{path, "responses/" + status})
		}
	}
	return all
})

// requireDocumented checks a body against the served document.
func requireDocumented(t testing.TB, op, part string, body []byte) {
	t.Helper()
	schema := schemas()[documentedBody{pathOf(op), part}]
	require.NotNil(t, schema, "the document has no %s of %s", part, op)
	value, err := jsonschema.UnmarshalJSON(bytes.NewReader(body))
	require.NoError(t, err)
	require.NoError(t, schema.Validate(value), "%s of %s: %s", part, op, body)
}
