package api_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"testing"
	"unicode/utf8"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/api"
)

// decoded has members of every kind.
type decoded struct {
	leaseclient.Identity
	RequestID string         `json:"request_id"`
	Token     *uint64        `json:"fencing_token"`
	TTL       int64          `json:"ttl_ms"`
	Metadata  map[string]any `json:"metadata"`
}

// decodedMembers are their names.
var decodedMembers = []string{"tenant_id", "target_id", "request_id", "fencing_token", "ttl_ms", "metadata"}

// checkDuplicateKeys looks for an object with one member twice, or one that is not known at
// the top. It reads JSON by a parser that has nothing to do with the one under
// test: JSON is YAML, whose nodes keep everything that is there.
func checkDuplicateKeys(n *yaml.Node, top bool) error {
	if n.Kind == yaml.MappingNode {
		seen := make(map[string]bool)
		for i := 0; i+1 < len(n.Content); i += 2 {
			name := n.Content[i].Value
			if seen[name] {
				return fmt.Errorf("%q is there twice", name)
			}
			seen[name] = true
		}
		if top {
			for name := range seen {
				known := false
				for _, m := range decodedMembers {
					known = known || m == name
				}
				if !known {
					return fmt.Errorf("%q is unknown", name)
				}
			}
		}
	}
	for _, c := range n.Content {
		if err := checkDuplicateKeys(c, false); err != nil {
			return err
		}
	}
	return nil
}

func FuzzDecode(f *testing.F) {
	for _, s := range []string{
		``, ` `, `{}`, `{"target_id":"x"}`, `{"target_id":"x","target_id":"x"}`, `{"metadata":{"a":{"b":1,"b":2}}}`, `{"metadata":{"a":[{"b":1},{"b":2}]}}`,
		`{"ttl_ms":1e3}`, `{"ttl_ms":1}`, `{"fencing_token":18446744073709551616}`, `[]`, `null`, `{"a":1}`, `{} {}`, `{"metadata":{"\u0061":1,"a":2}}`, `{"metadata":{"é":[[[[]]]]}}`,
		`{"metadata":{"a":1e400}}`, `{"target_id":null}`, `{"target_id":""}`, "{\"target_id\":\"\xff\"}", `{"metadata":{"\ud800":1,"\udfff":1}}`, `{"TARGET_ID":"x"}`,
	} {
		f.Add([]byte(s))
	}
	f.Fuzz(func(t *testing.T, body []byte) {
		var in decoded
		if err := api.Decode(body, &in, decodedMembers...); err != nil {
			require.Equal(t, leaseclient.CodeInvalid, leaseclient.CodeOf(err), "%q: %v", body, err)
			return
		}
		if len(bytes.TrimSpace(body)) == 0 {
			return
		}
		if !json.Valid(body) || !utf8.Valid(body) {
			t.Fatalf("%q was accepted", body)
		}
		// What YAML reads otherwise than JSON is put in one form first; it keeps
		// every member.
		var plain bytes.Buffer
		require.NoError(t, json.Compact(&plain, body))
		var n yaml.Node
		if err := yaml.Unmarshal(plain.Bytes(), &n); err != nil {
			return // white space and escapes that YAML does not know
		}
		if n.Kind != yaml.DocumentNode || len(n.Content) != 1 || n.Content[0].Kind != yaml.MappingNode {
			return
		}
		require.NoError(t, checkDuplicateKeys(n.Content[0], true), "%q was accepted", body)
	})
}
