package kubernetes

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"text/template"

	"github.com/Masterminds/sprig/v3"
	"github.com/santhosh-tekuri/jsonschema/v6"
	"go.yaml.in/yaml/v3"
)

// Values of the chart.
const (
	servers = "valkey: {url: 'valkey://f@valkey'}\ncouchdb: {url: 'http://f@couchdb'}\namqp: {url: 'amqp://f@rabbitmq/'}\n"
	extras  = `config: {FENCERIDER_COUCH_MAX_BODY_BYTES: 16777216, FENCERIDER_REGISTRY: false, FENCERIDER_LOG_LEVEL: Warning, FENCERIDER_JOB_TIMEOUT: 5 min}
policy: {version: 2}
files: {ca.pem: text}
imagePullSecrets: [{name: registry}]
init: {args: [--shards, "4"]}
sidecar: {resources: {limits: {cpu: "2"}}}
networkPolicy: {enabled: true, also: [{podSelector: {matchLabels: {app: backup}}}], monitoring: [{namespaceSelector: {}}]}
`
	chartDir = "deploy/helm/fencerider"
)

// chartFiles is .Files in a template.
type chartFiles struct{}

func (chartFiles) Get(name string) (string, error) {
	b, err := os.ReadFile(filepath.Join(chartDir, name))
	return string(b), err
}

// render returns the chart's manifests without Helm, which takes minutes to compile. It uses Helm's libraries for templates
// and schemas, and TestCluster compares its result with that of Helm.
func render(t *testing.T, given string) (string, error) {
	t.Helper()
	funcs := sprig.TxtFuncMap()
	values := funcs["mergeOverwrite"].(func(tree, ...tree) any)(decode[tree](t, read(t, chartDir+"/values.yaml"))[0], decode[tree](t, given)...)
	if err := jsonschema.NewCompiler().MustCompile(chartDir + "/values.schema.json").Validate(values); err != nil {
		return "", err
	}
	templates := template.New("").Option("missingkey=zero")
	funcs["fromYaml"] = func(s string) tree { return decode[tree](t, s)[0] }
	funcs["toYaml"] = func(v any) (string, error) {
		b, err := yaml.Marshal(v)
		return strings.TrimSuffix(string(b), "\n"), err
	}
	funcs["include"] = func(name string, data any) (string, error) {
		var out strings.Builder
		err := templates.ExecuteTemplate(&out, name, data)
		return out.String(), err
	}
	funcs["lookup"] = func(...string) tree { return tree{} }
	release := tree{"Name": "fencerider", "Namespace": "default"}
	context := tree{"Values": values, "Files": chartFiles{}, "Release": release, "Chart": tree{"AppVersion": "devel"}}
	files, _ := filepath.Glob(chartDir + "/templates/*.yaml")
	template.Must(templates.Funcs(funcs).ParseFiles(append(files, chartDir+"/templates/_helpers.tpl", chartDir+"/templates/_checks.tpl")...))
	var out strings.Builder
	for _, file := range files {
		if err := templates.ExecuteTemplate(&out, filepath.Base(file), context); err != nil {
			return "", err
		}
		out.WriteString("\n---\n")
	}
	return out.String(), nil
}

func TestChartRefusesWithTheReason(t *testing.T) {
	t.Parallel()
	for reason, values := range map[string]string{
		"set valkey.url":            "{}",
		"or both":                   "valkey: {url: v}",
		"no registry":               "{valkey: {url: v}, amqp: {url: a}}",
		"would put a password":      strings.Replace(servers, "f@", "f:hunter2@", 1),
		"container sets it":         servers + "config: {FENCERIDER_ADMIN_LISTEN: x}",
		"'polcy' not allowed":       servers + "polcy: x",
		"does not match pattern":    servers + "config: {LOG_LEVEL: debug}",
		"LOG_LEVL is not a setting": servers + "config: {FENCERIDER_LOG_LEVL: debug}",
		"one of enforce, observe":   servers + "config: {FENCERIDER_MODE: watch}",
		"must be a duration":        servers + "config: {FENCERIDER_JOB_TIMEOUT: 600}",
		"from 1 to 65535":           servers + "config: {FENCERIDER_LEND_PREFETCH: 0}",
		"nor among its files":       servers + "config: {FENCERIDER_WORKERS_FILE: /etc/fencerider/workers.yaml}",
		"with a supported scheme":   strings.Replace(servers, "http://", "", 1),
		"AMQP_URL needs a user":     strings.Replace(servers, "f@rabbitmq", "rabbitmq", 1),
	} {
		if _, err := render(t, values); err == nil || !strings.Contains(err.Error(), reason) || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("want %q, got %v", reason, err)
		}
	}
}

func TestChartLetsOnlySidecarsAndNamedPeersReachAServer(t *testing.T) {
	t.Parallel()
	chart, err := render(t, servers+"networkPolicy: {enabled: true, servers: [{name: db, labels: {app: db}, ports: [5984]}], also: [{ipBlock: {cidr: 10.0.0.0/8}}]}")
	check(t, err)
	objects := decode[tree](t, chart)
	want := decode[tree](t, `
podSelector: {matchLabels: {app: db}}
policyTypes: [Ingress]
ingress:
  - {from: [{podSelector: {matchLabels: {fencerider/sidecar: "true"}}}], ports: [{protocol: TCP, port: 5984}]}
  - {from: [{podSelector: {matchLabels: {app: db}}}, {ipBlock: {cidr: 10.0.0.0/8}}]}`)[0]
	if got := objects[len(objects)-1]["spec"]; fmt.Sprint(got) != fmt.Sprint(want) {
		t.Errorf("got %v\nwant %v", got, want)
	}
}
