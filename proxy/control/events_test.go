package control

import (
	"os"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// plainFields need no explanation: the kind and the time of an event, and the lease and the error that it is about.
var plainFields = []string{"event", "at", "lease", "code", "detail"}

func TestManualHasEachFieldOfTheEventSocket(t *testing.T) {
	page, err := os.ReadFile("../../leaseclient/EVENTS.md")
	require.NoError(t, err)

	var missing []string
	for _, line := range []reflect.Type{reflect.TypeFor[Event](), reflect.TypeFor[WorkerMessage]()} {
		for field := range line.Fields() {
			name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
			quoted := regexp.MustCompile("[`\"]" + name + "[`\"]")
			if !quoted.Match(page) && !slices.Contains(plainFields, name) {
				missing = append(missing, name)
			}
		}
	}

	assert.Empty(t, missing, "the fields that leaseclient/EVENTS.md lacks")
}
