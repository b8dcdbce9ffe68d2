package harness

import (
	"bufio"
	"encoding/json"
	"io"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// Results returns the [Outcomes] in the file that FENCERIDER_TEST_RESULTS names, or nil without that variable.
func Results(t *testing.T) map[string]string {
	t.Helper()
	path := os.Getenv("FENCERIDER_TEST_RESULTS")
	if path == "" {
		return nil
	}
	file, err := os.Open(path)
	require.NoError(t, err)
	defer func() { _ = file.Close() }()
	return Outcomes(t, file)
}

// Outcomes reads the outcome of each test from the output of `go test -json`.
func Outcomes(t *testing.T, r io.Reader) map[string]string {
	t.Helper()
	out := make(map[string]string)
	sc := bufio.NewScanner(r)
	sc.Buffer(nil, 16<<20)
	for sc.Scan() {
		var e struct{ Action, Package, Test string }
		if json.Unmarshal(sc.Bytes(), &e) != nil || e.Test == "" {
			continue
		}
		name, sub, _ := strings.Cut(e.Test, "/")
		key := strings.TrimPrefix(e.Package, Module) + "." + name
		// A skipped or failed subtest counts for its test, whatever the test's own outcome is.
		if e.Action == "skip" || e.Action == "fail" || (e.Action == "pass" && sub == "" && out[key] == "") {
			out[key] = e.Action
		}
	}
	require.NoError(t, sc.Err())
	return out
}
