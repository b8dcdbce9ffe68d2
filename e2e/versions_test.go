package e2e

import (
	"fmt"
	"maps"
	"net/http"
	"strings"
	"syscall"
	"testing"
)

// markers reads the markers of the namespace.
func (w *world) markers() map[string]string {
	w.t.Helper()
	out := make(map[string]string)
	for shard := range 2 {
		m, err := w.admin.Do(w.t.Context(), w.admin.B().Hgetall().Key(fmt.Sprintf("{%s:s%d}:marker", w.ns, shard)).Build()).AsStrMap()
		if err != nil {
			w.t.Fatal(err)
		}
		for field, value := range m {
			out[fmt.Sprint(shard, " ", field)] = value
		}
	}
	return out
}

// refusesLaterFormat checks that a sidecar and commands of a version refuse the namespace, say why,
// and change nothing.
func (w *world) refusesLaterFormat(s *sidecar, why string) {
	w.t.Helper()
	sealed := w.markers()
	if r, err := s.put("late", `{}`); err != nil || r.code != http.StatusServiceUnavailable {
		w.t.Errorf("a sidecar that runs writes on: %v %+v", err, r)
	}
	w.direct(http.MethodGet, "/late", "", http.StatusNotFound)
	for _, command := range [][]string{{"init", "--shards", "2"}, {"recover", "--reason", "test"}} {
		out, err := w.command(nil, command...).CombinedOutput()
		// The first release's `recover` refuses with another text.
		if err == nil || !strings.Contains(string(out), why) && (command[0] == "init" || w.build == present().build) {
			w.t.Errorf("%v ends with %v:\n%s", command, err, out)
		}
	}
	if !strings.Contains(s.logs(), why) {
		w.t.Error("the sidecar does not say why it refuses")
	}
	if now := w.markers(); !maps.Equal(now, sealed) {
		w.t.Errorf("the markers were %v and are %v", sealed, now)
	}
}

// TestLaterFormatIsRefused sets the marker of an unknown storage format in the namespace. Every
// command must refuse the namespace and say why.
func TestLaterFormatIsRefused(t *testing.T) {
	t.Parallel()
	w := newWorldOf(t, present().build)
	s := w.holding(w.build, "one")
	const why = "kept in format 3, which needs a later version of Fencerider"
	for shard := range 2 {
		if err := w.admin.Do(t.Context(), w.admin.B().Hset().Key(fmt.Sprintf("{%s:s%d}:marker", w.ns, shard)).FieldValue().
			FieldValue("format", "3").FieldValue("shards", "0").FieldValue("state", why).Build()).Error(); err != nil {
			t.Fatal(err)
		}
	}
	w.refusesLaterFormat(s, why)
}

// TestUpgradeOfANamespace moves the namespace of a release on to the latest format, while a sidecar
// of the release has accepted messages that are not at the broker yet. That sidecar must refuse to
// go on, and a present one must finish the messages before its own.
func TestUpgradeOfANamespace(t *testing.T) {
	t.Parallel()
	// This release knows format 1 only.
	const release = "27c0af0"
	w := newWorldOf(t, release)
	later := *w
	later.build = present().build
	upgrade := func(args ...string) string {
		t.Helper()
		out, err := later.command(nil, append([]string{"upgrade"}, args...)...).CombinedOutput()
		if err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		return string(out)
	}
	broker, brokerURL := link(t, w.amqp)
	s := w.holding(release, "one", "FENCERIDER_AMQP_URL="+brokerURL)
	s.wrote("one", `{}`)
	if out := upgrade("--dry-run"); !strings.Contains(out, "nothing was changed") || w.markers()["0 format"] != "" {
		t.Errorf("the dry run says %q, and the markers are %v", out, w.markers())
	}
	broker.TakeRequests("on its way")
	if _, err := s.worker().publish("on its way"); err != nil {
		t.Fatal(err)
	}
	<-broker.Taken()
	if out := upgrade(); !strings.Contains(out, "has format 2") {
		t.Error(out)
	}
	w.refusesLaterFormat(s, "kept in format 2, which needs a later version of Fencerider")
	s.signal(syscall.SIGKILL)

	successor := later.holding(later.build, "one")
	successor.worker().confirmed("mine")
	if got := bodies(w.received()); got != "on its way/1 mine/2" {
		t.Errorf("the queue has %s", got)
	}
	if r, err := successor.put("two", `{}`); err != nil || r.code != http.StatusCreated || w.stamp("two") != 2 {
		t.Errorf("%v %+v, and the document has token %d", err, r, w.stamp("two"))
	}
	if out := upgrade(); !strings.Contains(out, "already") {
		t.Error(out)
	}
	later.idle()
}
