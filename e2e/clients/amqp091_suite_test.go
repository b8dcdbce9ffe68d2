package clients

import (
	"bytes"
	"io"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

// amqp091Exceptions names the tests of amqp091-go's suite that do not run here, and the reasons.
// The keys are regular expressions.
var amqp091Exceptions = map[string]string{
	"TestConnectionRecovery.*":                       "they cut connections through the broker's management interface, at port 15672 of localhost",
	"TestChannelRecoveryRestoresQos.*":               "it cuts connections through the management interface, too",
	"TestConnection_Close_WhenMemoryAlarmIsActive":   "it sets an alarm on the broker, which stops every other test's publishes",
	"TestIntegrationConnectionNegotiatesMaxChannels": "it wants 2,047 channels, of which the sidecar uses one",
	"TestChannelCounterShouldNotPanicIssue136":       "it opens and closes 80,000 channels, which takes minutes with the broker alone",
}

// suiteTests lists the tests of amqp091-go that need a broker. They are in files with a build tag.
func suiteTests(t testing.TB, dir string) []string {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(dir, "*_test.go"))
	require.NoError(t, err)
	name := regexp.MustCompile(`(?m)^func (Test\w+)\(\w+ \*testing\.T\)`)
	var out []string
	for _, f := range files {
		b, err := os.ReadFile(f)
		require.NoError(t, err)
		if !bytes.Contains(b, []byte("\n//go:build integration\n")) {
			continue
		}
		for _, m := range name.FindAllSubmatch(b, -1) {
			out = append(out, string(m[1]))
		}
	}
	return out
}

// lengthenTimeouts gives each wait of the suite 30 s before it fails. Many have 200 ms, which is too short
// on a busy machine.
func lengthenTimeouts(t testing.TB, dir string) {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(dir, "*_test.go"))
	require.NoError(t, err)
	timeout := regexp.MustCompile(`time\.After\(.*\)(:\s+(t\.Fatal|panic))`)
	for _, f := range files {
		b, err := os.ReadFile(f)
		require.NoError(t, err)
		harness.MustWrite(t, f, timeout.ReplaceAllString(string(b), "time.After(30 * time.Second)$1"))
	}
}

// suiteRun runs the selected tests of a built suite against a broker, and returns their outcomes.
func suiteRun(t testing.TB, dir, url, tests string) map[string]string {
	t.Helper()
	cmd := exec.Command(filepath.Join(dir, "suite"), "-test.v", "-test.timeout=5m", "-test.run", tests)
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "AMQP_URL="+url)
	out, err := cmd.CombinedOutput()
	assert.NoError(t, err, "%s: %s", url, out)
	got := map[string]string{}
	for _, m := range regexp.MustCompile(`(?m)^ *--- (PASS|FAIL|SKIP): (\S+) `).FindAllSubmatch(out, -1) {
		got[string(m[2])] = string(m[1])
	}
	return got
}

// TestAmqp091IntegrationSuite runs the client's own tests directly at the broker, and through a
// sidecar that holds its lease all the time. The same tests must pass.
func TestAmqp091IntegrationSuite(t *testing.T) {
	t.Parallel()
	harness.SkipUnlessPrepared(t, "a client that it compiles")
	dir := t.TempDir()
	module := strings.TrimSpace(harness.MustRun(t, exec.Command("go", "list", "-m", "-f", "{{.Dir}}", "github.com/rabbitmq/amqp091-go")))
	require.NoError(t, os.CopyFS(dir, os.DirFS(module)))
	lengthenTimeouts(t, dir)
	build := exec.Command("go", "test", "-c", "-race=false", "-vet=off", "-ldflags=-s -w", "-tags", "integration", "-o", "suite", ".")
	build.Dir = dir
	harness.MustRun(t, build)

	except := regexp.MustCompile("^(" + strings.Join(slices.Collect(maps.Keys(amqp091Exceptions)), "|") + ")$")
	run := slices.DeleteFunc(suiteTests(t, dir), except.MatchString)
	tests := "^(" + strings.Join(run, "|") + ")$"

	r := newAMQPRun(t)
	direct := suiteRun(t, dir, r.w.AMQP.String(), tests)
	through := suiteRun(t, dir, r.url, tests)
	for _, name := range run {
		if direct[name] != "PASS" {
			t.Errorf("%s does not pass at the broker: %q", name, direct[name])
		}
	}
	for name, want := range direct {
		if through[name] != want {
			t.Errorf("%s: %s at the broker, %q through the sidecar", name, want, through[name])
		}
	}
	// The sidecar has checked the lease of the suite's publishes, and accepted all of them.
	if v := verdicts(r.s, "rabbit"); len(v) != 1 || v["accepted"] == "" {
		t.Errorf("verdicts: %v", v)
	}
	r.s.Stop()
}

// verdicts returns how many writes an adapter has decided with each code, from the metrics.
func verdicts(s *harness.Sidecar, adapter string) map[string]string {
	s.World.T.Helper()
	res, err := http.Get("http://" + s.Admin + "/metrics")
	require.NoError(s.World.T, err)
	defer res.Body.Close()
	b, err := io.ReadAll(res.Body)
	require.NoError(s.World.T, err)
	out := map[string]string{}
	for _, m := range regexp.MustCompile(`(?m)^fencerider_verdicts_total\{adapter="`+adapter+`",code="(\w*)"\} (.*)$`).FindAllStringSubmatch(string(b), -1) {
		out[m[1]] = m[2]
	}
	return out
}
