package release

import (
	"fmt"
	"maps"
	"net/http"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// markers reads the markers of the namespace.
func markers(w *harness.World) map[string]string {
	w.T.Helper()
	out := make(map[string]string)
	for shard := range 2 {
		m, err := w.Admin.Do(w.T.Context(), w.Admin.B().Hgetall().Key(fmt.Sprintf("{%s:s%d}:marker", w.Namespace, shard)).Build()).AsStrMap()
		require.NoError(w.T, err)
		for field, value := range m {
			out[fmt.Sprint(shard, " ", field)] = value
		}
	}
	return out
}

// requireRefusesLaterFormat checks that a sidecar and commands of a version refuse the namespace, say why,
// and change nothing.
func requireRefusesLaterFormat(w *harness.World, s *harness.Sidecar, why string) {
	w.T.Helper()
	sealed := markers(w)
	if r, err := s.Put("late", `{}`); err != nil || r.Code != http.StatusServiceUnavailable {
		w.T.Errorf("a sidecar that runs writes on: %v %+v", err, r)
	}
	w.Direct(http.MethodGet, "/late", "", http.StatusNotFound)
	for _, command := range [][]string{{"init", "--shards", "2"}, {"recover", "--reason", "test"}} {
		out, err := w.Command(nil, command...).CombinedOutput()
		// The first release's `recover` refuses with another text.
		if err == nil || !strings.Contains(string(out), why) && (command[0] == "init" || w.Build == harness.Current().Build) {
			w.T.Errorf("%v ends with %v:\n%s", command, err, out)
		}
	}
	if !strings.Contains(s.Logs(), why) {
		w.T.Error("the sidecar does not say why it refuses")
	}
	if now := markers(w); !maps.Equal(now, sealed) {
		w.T.Errorf("the markers were %v and are %v", sealed, now)
	}
}

// TestLaterFormatIsRefused sets the marker of an unknown storage format in the namespace. Every
// command must refuse the namespace and say why.
func TestLaterFormatIsRefused(t *testing.T) {
	t.Parallel()
	w := harness.NewWorldWithBuild(t, harness.Current().Build)
	s := w.StartWithLease(w.Build, "one")
	const why = "kept in format 4, which needs a later version of Fencerider"
	for shard := range 2 {
		require.NoError(t, w.Admin.Do(t.Context(), w.Admin.B().Hset().Key(fmt.Sprintf("{%s:s%d}:marker", w.Namespace, shard)).FieldValue().
			FieldValue("format", "4").FieldValue("shards", "0").FieldValue("state", why).Build()).Error())
	}
	requireRefusesLaterFormat(w, s, why)
}

// beforeFormat3 are the releases whose namespaces need an upgrade.
var beforeFormat3 = []string{"27c0af0", "1df5c5d", "550a4fb"}

// TestUpgradeOfANamespace moves the namespace of such a release on to the latest format, while a sidecar
// of the release has accepted messages that are not at the broker yet. That sidecar must refuse to
// go on, and a present one must finish the messages before its own.
func TestUpgradeOfANamespace(t *testing.T) {
	t.Parallel()
	for _, release := range beforeFormat3 {
		t.Run(release, func(t *testing.T) {
			t.Parallel()
			upgradeAlongside(t, release)
		})
	}
}

func upgradeAlongside(t *testing.T, release string) {
	w := harness.NewWorldWithBuild(t, release)
	later := *w
	later.Build = harness.Current().Build
	upgrade := func(args ...string) string {
		t.Helper()
		out, err := later.Command(nil, append([]string{"upgrade"}, args...)...).CombinedOutput()
		require.NoError(t, err, "%s", out)
		return string(out)
	}
	broker, brokerURL := harness.Link(t, w.AMQP)
	s := w.StartWithLease(release, "one", "FENCERIDER_AMQP_URL="+brokerURL)
	s.MustPut("one", `{}`)
	format := markers(w)["0 format"]
	if out := upgrade("--dry-run"); !strings.Contains(out, "nothing was changed") || markers(w)["0 format"] != format {
		t.Errorf("the dry run says %q, and the markers are %v", out, markers(w))
	}
	leasetest.Eventually(t, "the release's sidecar is counted, and its lease is shown", func() bool {
		out := harness.MustRun(t, later.Command([]string{"FENCERIDER_SOCKET_DIR=" + s.Dir + "/s"}, "why", "one"))
		// From v0.3.0 on a sidecar reports itself.
		counted := strings.Contains(out, "1 other process is connected") || release == "550a4fb"
		return counted && strings.Contains(out, "one is held by ")
	})
	if n, out := harness.ExitCode(later.Command(nil, "upgrade", "--strict")); n != 1 || markers(w)["1 format"] != format {
		t.Errorf("a strict upgrade beside the release ends with %d: %s", n, out)
	}
	broker.DropRequests("on its way")
	_, err := s.Worker().Publish("on its way")
	require.NoError(t, err)
	<-broker.DroppedRequests()
	out := upgrade()
	assert.Contains(t, out, "was upgraded to format 3")
	assert.Contains(t, out, "warning")
	requireRefusesLaterFormat(w, s, "kept in format 3, which needs a later version of Fencerider")
	s.Signal(syscall.SIGKILL)

	successor := later.StartWithLease(later.Build, "one")
	successor.Worker().MustPublish("mine")
	if got := harness.Bodies(w.DrainQueue()); got != "on its way/1 mine/2" {
		t.Errorf("the queue has %s", got)
	}
	if r, err := successor.Put("two", `{}`); err != nil || r.Code != http.StatusCreated || w.DocumentToken("two") != 2 {
		t.Errorf("%v %+v, and the document has token %d", err, r, w.DocumentToken("two"))
	}
	assert.Contains(t, upgrade(), "already")
	idle(&later)
}
