package harness

import (
	"bufio"
	"encoding/json"
	"os"
	"testing"

	"github.com/stretchr/testify/require"
)

// AuditRecords returns the events of a type from a sidecar's audit file.
func AuditRecords(t *testing.T, file, kind string) []map[string]any {
	t.Helper()
	f, err := os.Open(file)
	require.NoError(t, err)
	defer func() { _ = f.Close() }()
	var out []map[string]any
	sc := bufio.NewScanner(f)
	for sc.Scan() {
		var e map[string]any
		if err := json.Unmarshal(sc.Bytes(), &e); err != nil {
			t.Fatalf("a line is no JSON: %v: %s", err, sc.Text())
		}
		if e["event_type"] == kind {
			out = append(out, e)
		}
	}
	return out
}
