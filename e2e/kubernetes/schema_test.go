package kubernetes

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/santhosh-tekuri/jsonschema/v6"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/starintel/fencerider/e2e/harness"
)

const (
	// schemaFile has the names and types of fields, as the API server of TestCluster describes them.
	schemaFile = "e2e/kubernetes/testdata/schema.json"
	// crawlerFile is a queue worker without a sidecar.
	crawlerFile = "e2e/kubernetes/testdata/crawler.yaml"
)

// tree is YAML or JSON of any shape.
type tree = map[string]any

func check(t *testing.T, err error) {
	t.Helper()
	require.NoError(t, err)
}

func read(t *testing.T, path string) string {
	t.Helper()
	b, err := os.ReadFile(path)
	check(t, err)
	return string(b)
}

// decode reads the documents of a YAML stream as Kubernetes does, by way of JSON.
func decode[T any](t *testing.T, stream string) []T {
	t.Helper()
	var all []T
	for documents := yaml.NewDecoder(strings.NewReader(stream)); ; {
		var document tree
		err := documents.Decode(&document)
		if errors.Is(err, io.EOF) {
			return all
		}
		check(t, err)
		if document != nil {
			var value T
			b, err := json.Marshal(document)
			check(t, errors.Join(err, json.Unmarshal(b, &value)))
			all = append(all, value)
		}
	}
}

// output runs a command, and returns its standard output.
func output(t *testing.T, cmd *exec.Cmd) string {
	t.Helper()
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	require.NoError(t, err, "%s: %s %s", cmd, out, &stderr)
	return string(out)
}

func inject(t *testing.T, args ...string) string {
	t.Helper()
	return output(t, exec.Command(harness.Binary(t, "plain"), append([]string{"inject"}, args...)...))
}

func TestManifestsFitTheSchema(t *testing.T) {
	t.Parallel()
	schemas := jsonschema.NewCompiler()
	validate := func(stream string) (err error) {
		for _, o := range decode[tree](t, stream) {
			schema, e := schemas.Compile(schemaFile + "#/definitions/" + o["kind"].(string))
			check(t, e)
			err = errors.Join(err, schema.Validate(o))
		}
		return err
	}
	chart, err := render(t, servers+extras)
	check(t, err)
	for _, stream := range []string{chart, inject(t, "deploy/kubernetes"), inject(t, "--target", "7", "--set", "FENCERIDER_LEND_PREFETCH=1", crawlerFile)} {
		check(t, validate(stream))
		if validate(strings.ReplaceAll(stream, "mountPath", "mountpath")) == nil {
			t.Error("the schema accepts a misspelled field")
		}
	}
}

// TestInjectPrintsNothingAfterARefusal keeps kubectl from applying half of the input.
func TestInjectPrintsNothingAfterARefusal(t *testing.T) {
	t.Parallel()
	cmd := exec.Command(harness.Binary(t, "plain"), "inject", crawlerFile, "-")
	cmd.Stdin = strings.NewReader(read(t, crawlerFile) + "      hostNetwork: true\n")
	out, err := cmd.Output()
	if said := harness.Stderr(err); assert.Empty(t, out, "%v: %s", err, said) {
		assert.Equal(t, 2, cmd.ProcessState.ExitCode(), "%v: %s %s", err, said, out)
		assert.Contains(t, said, "standard input: Deployment crawler: hostNetwork isn't supported", "%v: %s", err, out)
	}
}
