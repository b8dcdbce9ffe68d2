package leasetest

import (
	"net/url"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// SkipsForbidden reports whether make runs the tests, or somebody has started servers for them. No test is skipped then.
func SkipsForbidden() bool {
	return os.Getenv("FENCERIDER_TEST_NO_SKIP") != "" || os.Getenv("FENCERIDER_TEST_VALKEY_URL") != ""
}

// SkipOrFail ends a test that cannot run without something that make provides. The test fails in a [SkipsForbidden] run. A plain
// `go test` skips it.
func SkipOrFail(t testing.TB, what string) {
	t.Helper()
	if SkipsForbidden() {
		t.Fatalf("this test needs %s. `make test` starts the servers, and `make test-all` installs the tools (see e2e/plan.txt)", what)
	}
	t.Skipf("this test needs %s: run `make test`, or `make test-all` for every test", what)
}

// Service returns a variable that deploy/services.sh sets, such as FENCERIDER_TEST_VALKEY_URL.
func Service(t testing.TB, name string) string {
	t.Helper()
	value := os.Getenv(name)
	if value == "" {
		SkipOrFail(t, "a real server ("+name+" is not set)")
	}
	return value
}

// ServiceURL is [Service] for the address of a server.
func ServiceURL(t testing.TB, name string) *url.URL {
	t.Helper()
	u, err := url.Parse(Service(t, name))
	require.NoError(t, err, "%s is no URL", name)
	return u
}

// RequireTool ends the test, as [SkipOrFail] does, unless a command that probes for a tool or a client succeeds.
//
// `make test` names the tools that it installs in FENCERIDER_TEST_TOOLS. Any other tool then counts as missing, as it is on a
// fresh machine.
func RequireTool(t testing.TB, probe ...string) {
	t.Helper()
	installed := strings.Fields(os.Getenv("FENCERIDER_TEST_TOOLS"))
	if len(installed) > 0 && !slices.Contains(installed, probe[0]) {
		SkipOrFail(t, probe[0]+", which `make test` does not install")
	}
	if out, err := exec.Command(probe[0], probe[1:]...).CombinedOutput(); err != nil {
		t.Logf("%v: %v\n%s", probe, err, out)
		SkipOrFail(t, probe[0])
	}
}
