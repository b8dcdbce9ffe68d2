package proxy

import (
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/fence/leases"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/proxy/certs"
)

var update = flag.Bool("update", false, "write the table of metrics in docs/metrics.md")

// metricDesc is one metric as it registers itself.
type metricDesc struct{ name, help, labels string }

// metrics lists every metric of a sidecar, with those that have no values yet.
func metrics(t *testing.T) []metricDesc {
	t.Helper()
	m := NewMetrics("test")
	m.watchJobs(func() []jobs.Status { return nil })
	m.watchLeases(func() []leases.View { return nil }, func() int { return 0 }, func() int { return 0 })
	m.watchBlocked(nil)
	m.watchWritesWithoutLeaseID(nil)
	m.watchWaits(nil)
	m.watchNoConsumer(nil)
	m.watchStalls(nil)
	m.WatchLog(nil)
	m.WatchCertificates(certs.NewWatch(certs.Options{}))
	m.watchConnections("amqp", func() int { return 0 })
	ch := make(chan *prometheus.Desc)
	go func() {
		m.Registry.Describe(ch)
		close(ch)
	}()
	// A description shows its parts in this text only.
	parts := regexp.MustCompile(`^Desc\{fqName: "([^"]+)", help: "(.*)", unit: "[^"]*", constLabels: \{([^}]*)\}, variableLabels: \{([^}]*)\}\}$`)
	constant := regexp.MustCompile(`="[^"]*"`)
	var out []metricDesc
	for d := range ch {
		p := parts.FindStringSubmatch(d.String())
		if p == nil {
			t.Fatalf("cannot read %s", d)
		}
		labels := strings.ReplaceAll(constant.ReplaceAllString(p[3], "")+p[4], ",", ", ")
		out = append(out, metricDesc{p[1], strings.ReplaceAll(p[2], `\"`, `"`), labels})
	}
	slices.SortFunc(out, func(a, b metricDesc) int { return strings.Compare(a.name, b.name) })
	return slices.Compact(out) // a metric with constant labels is described once for each value
}

// metricNamesIn finds the metrics in expressions.
func metricNamesIn(text string) []string {
	return regexp.MustCompile(`\b(?:fencerider|process|go)_[a-z_]+\b`).FindAllString(text, -1)
}

// exists reports whether a name in an expression is a metric's, or a histogram's part.
func exists(all []metricDesc, name string) bool {
	return slices.ContainsFunc(all, func(d metricDesc) bool {
		part, _ := strings.CutPrefix(name, d.name)
		return d.name == name || strings.HasSuffix(d.name, "_seconds") && slices.Contains([]string{"_bucket", "_count", "_sum"}, part)
	})
}

func TestDashboardNamesMetricsThatExistAndAllOfThem(t *testing.T) {
	raw, err := os.ReadFile("../deploy/grafana/fencerider.json")
	require.NoError(t, err)
	var board struct {
		Panels []struct {
			Title   string
			Targets []struct{ Expr string }
		}
	}
	require.NoError(t, json.Unmarshal(raw, &board))
	all, shown := metrics(t), map[string]bool{}
	for _, p := range board.Panels {
		for _, target := range p.Targets {
			names := metricNamesIn(target.Expr)
			if ofBroker := strings.Contains(target.Expr, "rabbitmq_queue_messages{"); len(names) == 0 && !ofBroker {
				t.Errorf("%s: %s names no metric", p.Title, target.Expr)
			}
			for _, name := range names {
				if !exists(all, name) {
					t.Errorf("%s: there is no metric %s", p.Title, name)
				}
				shown[name] = true
			}
		}
	}
	for _, d := range all {
		if strings.HasPrefix(d.name, "fencerider_") && !shown[d.name] && !shown[d.name+"_bucket"] {
			t.Errorf("no panel shows %s", d.name)
		}
	}
}

func TestAlertsNameMetricsThatExist(t *testing.T) {
	raw, err := os.ReadFile("../deploy/prometheus/fencerider.rules.yaml")
	require.NoError(t, err)
	var file struct {
		Groups []struct {
			Rules []struct {
				Alert, Record, Expr string
				Annotations         map[string]string
			}
		}
	}
	require.NoError(t, yaml.Unmarshal(raw, &file))
	all := metrics(t)
	for _, g := range file.Groups {
		for _, r := range g.Rules {
			names := metricNamesIn(r.Expr)
			ofBroker := strings.Contains(r.Expr, "rabbitmq_queue_messages{")
			isExplained := r.Record != "" || r.Annotations["summary"] != "" && r.Annotations["description"] != ""
			if len(names) == 0 && !ofBroker || !isExplained {
				t.Errorf("%s says nothing: %+v", r.Alert, r)
			}
			if strings.Contains(r.Expr, "increase(") {
				require.Contains(t, r.Expr, "fencerider:counted_early", "%s misses the counts before the first scrape", r.Alert)
			}
			for _, name := range names {
				if !exists(all, name) {
					t.Errorf("%s: there is no metric %s", r.Alert, name)
				}
			}
		}
	}
	leasetest.RequireTool(t, "promtool", "--version")
	for _, args := range [][]string{{"check", "rules", "../deploy/prometheus/fencerider.rules.yaml"}, {"test", "rules", "../deploy/testdata/rules_test.yaml"}} {
		if out, err := exec.Command("promtool", args...).CombinedOutput(); err != nil {
			t.Errorf("promtool %s: %v\n%s", args[0], err, out)
		}
	}
}

func TestManualListsEveryMetric(t *testing.T) {
	var table strings.Builder
	table.WriteString("| metric and labels | meaning |\n|---|---|\n")
	for _, d := range metrics(t) {
		if strings.HasPrefix(d.name, "fencerider_") {
			series := strings.TrimSuffix(d.name+"{"+d.labels+"}", "{}")
			fmt.Fprintf(&table, "| `%s` | %s |\n", series, d.help)
		}
	}
	raw, err := os.ReadFile("../docs/metrics.md")
	require.NoError(t, err)
	const begin, end = "<!-- metrics:begin -->\n", "<!-- metrics:end -->"
	before, rest, ok := strings.Cut(string(raw), begin)
	between, after, ok2 := strings.Cut(rest, end)
	if !ok || !ok2 {
		t.Fatal("docs/metrics.md has no place for the table")
	}
	if *update {
		require.NoError(t, os.WriteFile("../docs/metrics.md", []byte(before+begin+table.String()+end+after), 0o600))
		return
	}
	if between != table.String() {
		t.Error("docs/metrics.md is not up to date: go test ./proxy -run TestManualListsEveryMetric -update")
	}
}
