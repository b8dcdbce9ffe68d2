package traffic

import (
	"bytes"
	"encoding/json"
	"math/rand/v2"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// requireSameMembers compares members with the decoder of the standard library.
func requireSameMembers(t *testing.T, value []byte) {
	t.Helper()
	want, got := map[string]json.RawMessage{}, map[string]json.RawMessage{}
	var array []json.RawMessage
	if value[0] == '{' {
		require.NoError(t, json.Unmarshal(value, &want))
	} else if json.Unmarshal(value, &array) == nil {
		for i, element := range array {
			want[strconv.Itoa(i)] = element
		}
	}

	for name, child := range members(value) {
		if name == nil {
			got[strconv.Itoa(len(got))] = child
		} else {
			var text string
			require.NoError(t, json.Unmarshal(name, &text))
			got[text] = child
		}
	}
	require.Equal(t, want, got, "%s", value)
}

func TestMembersOfRandomJSON(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	scalars := []string{`""`, `"a"`, `"\\"`, `"\"}"`, `"[,:"`, `"\u0061é"`, `-1.5e3`, `null`}
	var random func(depth int) string
	random = func(depth int) string {
		if depth == 0 {
			return scalars[r.IntN(len(scalars))]
		}
		parts, brackets := make([]string, r.IntN(4)), []string{"[]", "{}"}[r.IntN(2)]
		for i := range parts {
			if parts[i] = random(r.IntN(depth)); brackets == "{}" {
				parts[i] = scalars[r.IntN(6)] + " :\t" + parts[i]
			}
		}
		return brackets[:1] + strings.Join(parts, " ,\n") + strings.Repeat(" ", r.IntN(2)) + brackets[1:]
	}

	for range 1000 {
		requireSameMembers(t, []byte(random(r.IntN(5))))
	}
}

func FuzzMembers(f *testing.F) {
	f.Add([]byte(`{"a\"":[1,{"b":"]"}], "":{}}`))
	f.Add([]byte("{\"\xbc\":1}"))
	f.Fuzz(func(t *testing.T, value []byte) {
		if json.Valid(value) && len(value) <= maxQuoted {
			requireSameMembers(t, bytes.TrimSpace(value))
		}
	})
}
