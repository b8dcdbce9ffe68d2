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

// SkipsForbidden reports whether a test with a missing dependency must fail instead of being
// skipped. That is the case when the tests are run through make, or when test servers have been
// started for them.
func SkipsForbidden() bool {
	return os.Getenv("FENCERIDER_TEST_NO_SKIP") != "" || os.Getenv("FENCERIDER_TEST_VALKEY_URL") != ""
}

// SkipOrFail stops a test because a dependency that make would provide, such as a server or tool,
// is missing. It fails the test if [SkipsForbidden] is true. Otherwise, as with a plain `go test`,
// it skips the test.
func SkipOrFail(t testing.TB, what string) {
	t.Helper()
	if SkipsForbidden() {
		t.Fatalf("this test needs %s. `make test` starts the servers, and `make test-all` installs the tools (see e2e/plan.txt)", what)
	}
	t.Skipf("this test needs %s: run `make test`, or `make test-all` for every test", what)
}

// Service returns the value of an environment variable set by deploy/services.sh, such as
// FENCERIDER_TEST_VALKEY_URL. If the variable is unset, it calls [SkipOrFail].
func Service(t testing.TB, name string) string {
	t.Helper()
	value := os.Getenv(name)
	if value == "" {
		SkipOrFail(t, "a real server ("+name+" is not set)")
	}
	return value
}

// ServiceURL is like [Service], but parses the value as a URL.
func ServiceURL(t testing.TB, name string) *url.URL {
	t.Helper()
	u, err := url.Parse(Service(t, name))
	require.NoError(t, err, "%s is not a valid URL", name)
	return u
}

// RequireTool runs the command in probe to check that a tool or client library is installed, and
// calls [SkipOrFail] if the command fails.
//
// `make test` lists the tools that it installs in FENCERIDER_TEST_TOOLS. If that variable is set,
// any unlisted tool is treated as missing, as it would be on a fresh machine.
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
