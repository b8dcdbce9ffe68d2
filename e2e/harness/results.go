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

// TestEvent is one line of `go test -json` output about a test or subtest. Package is the import
// path without the module prefix.
type TestEvent struct{ Action, Package, Test string }

// RecordedEvents reads the `go test -json` events from the file named by FENCERIDER_TEST_RESULTS.
// isRecorded is false if that variable isn't set.
func RecordedEvents(t *testing.T) (events []TestEvent, isRecorded bool) {
	t.Helper()
	path := os.Getenv("FENCERIDER_TEST_RESULTS")
	if path == "" {
		return nil, false
	}
	file, err := os.Open(path)
	require.NoError(t, err)
	defer func() { _ = file.Close() }()
	return readEvents(t, file), true
}

// Results returns the outcome ("pass", "fail" or "skip") of each test in [RecordedEvents], keyed by
// PACKAGE.TEST. It returns nil if no events were recorded.
func Results(t *testing.T) map[string]string {
	t.Helper()
	events, isRecorded := RecordedEvents(t)
	if !isRecorded {
		return nil
	}
	return outcomesOf(events)
}

// Outcomes reads the outcome of each test from the output of `go test -json`.
func Outcomes(t *testing.T, r io.Reader) map[string]string {
	t.Helper()
	return outcomesOf(readEvents(t, r))
}

func readEvents(t *testing.T, r io.Reader) (events []TestEvent) {
	t.Helper()
	sc := bufio.NewScanner(r)
	sc.Buffer(nil, 16<<20)
	for sc.Scan() {
		var e TestEvent
		if json.Unmarshal(sc.Bytes(), &e) == nil && e.Test != "" && e.Action != "output" {
			e.Package = strings.TrimPrefix(e.Package, Module)
			events = append(events, e)
		}
	}
	require.NoError(t, sc.Err())
	return events
}

func outcomesOf(events []TestEvent) map[string]string {
	out := make(map[string]string)
	for _, e := range events {
		name, sub, _ := strings.Cut(e.Test, "/")
		key := e.Package + "." + name
		// If a subtest was skipped or failed, count the top-level test as skipped or failed, even
		// if go test reports that it passed.
		if e.Action == "skip" || e.Action == "fail" || (e.Action == "pass" && sub == "" && out[key] == "") {
			out[key] = e.Action
		}
	}
	return out
}
