package control

import (
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// samples has a value for each type that the records of releases name. The text is a time, which every field of text takes.
var samples = map[string]string{"text": `"2026-01-02T03:04:05.678Z"`, "number": "1", "truth value": "true"}

// only returns a message with nothing but one field, whose path is such as "leases[].state".
func only(path, value string) string {
	for _, name := range slices.Backward(strings.Split(path, ".")) {
		name, list := strings.CutSuffix(name, "[]")
		if list {
			value = "[" + value + "]"
		}
		value = `{"` + name + `":` + value + "}"
	}
	return value
}

func TestEveryFieldOfAReleasedSidecarIsUnderstood(t *testing.T) {
	releases, err := filepath.Glob("../../e2e/testdata/releases/*/interface")
	require.NoError(t, err)
	require.NotEmpty(t, releases, "recorded releases")
	for _, dir := range releases {
		assertAllFieldsDecode[Event](t, dir+"/events.txt", "")
		assertAllFieldsDecode[Status](t, dir+"/answers.txt", "/v1/status.")
	}
}

// assertAllFieldsDecode decodes each recorded field whose line has a prefix. A line is such as "/v1/status.ready truth value".
func assertAllFieldsDecode[T Event | Status](t *testing.T, file, prefix string) {
	t.Helper()
	text, err := os.ReadFile(file)
	require.NoError(t, err)
	require.Contains(t, string(text), prefix, "the record")
	for line := range strings.Lines(string(text)) {
		if !strings.HasPrefix(line, prefix) {
			continue
		}
		field, kind, _ := strings.Cut(strings.TrimSpace(line), " ")
		_, path, _ := strings.Cut(field, ".")
		d := json.NewDecoder(strings.NewReader(only(path, samples[kind])))
		d.DisallowUnknownFields()
		assert.NoError(t, d.Decode(new(T)), "%s: %s", file, line)
	}
}
