//go:build cluster

package kubernetes

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

const firstImage, secondImage = "registry.example.com/fencerider:1", "registry.example.com/fencerider:2"

func TestCluster(t *testing.T) {
	t.Run("kubernetes", func(t *testing.T) {
		dir := startCluster(t).dir
		t.Run("page", func(t *testing.T) { cluster{t, dir}.runDocumentedSteps() })
		t.Run("probes", func(t *testing.T) { cluster{t, dir}.replaceProbes() })
		t.Run("examples", func(t *testing.T) { cluster{t, dir}.createExamples() })
		t.Run("render", func(t *testing.T) { cluster{t, dir}.compareRender() })
		t.Run("schema", func(t *testing.T) {
			kept, _ := os.ReadFile(schemaFile)
			if schema := (cluster{t, dir}).schema(); schema != string(kept) {
				harness.MustWrite(t, ".cache/schema.json", schema)
				t.Errorf("the API server has another schema: cp .cache/schema.json %s", schemaFile)
			}
		})
	})
}

// runDocumentedSteps runs the commands of docs/kubernetes.md with the test's servers. Between the
// commands, it does the work of a node.
func (c cluster) runDocumentedSteps() {
	t, n := c.t, newNode(c.t)
	for name, password := range n.passwords {
		c.write(name, password)
	}
	c.write("policy.yaml", read(t, n.Policy))
	harness.CreateOperatorKey(t, c.dir)
	n.createKeySecret(c.dir)
	page := strings.NewReplacer("\\\n", "", "valkey://fencerider@valkey:6379", harness.WithoutPassword(n.Valkey), "http://fencerider@couchdb:5984", harness.WithoutPassword(n.Couch),
		"amqp://fencerider@rabbitmq:5672", harness.WithoutPassword(n.AMQP)).Replace(read(t, "docs/kubernetes.md"))
	isInjected := false
	follow := func(heading, image string) {
		_, section, _ := strings.Cut(page, "\n### "+heading+"\n")
		section, _, _ = strings.Cut(section, "\n##")
		lines := regexp.MustCompile(`(?m)^    .*`).FindAllString(section, -1)
		if len(lines) == 0 {
			t.Fatalf("docs/kubernetes.md shows no commands below %q", heading)
		}
		for _, line := range lines {
			c.run(line)
			// The page's first injection must protect nothing yet.
			if strings.Contains(line, "fencerider inject") && !isInjected {
				isInjected = true
				n.observe(c.template("crawler"), "observed")
			}
			if strings.Contains(line, chartDir) {
				n.loadObjects(c.list("configmaps"))
				for name := range n.passwords {
					n.passwords[name] = c.run("kubectl get secret fencerider -o jsonpath={.data." + name + "} | base64 -d")
				}
				job := c.pod("job-name", image)
				n.complete(job.Spec)
				c.run(`kubectl patch pod --subresource=status -p '{"status":{"phase":"Succeeded"}}' ` + job.Metadata.Name)
			}
		}
	}
	// No pod becomes ready here, so a rollout must not wait for that. Without `apply`, kubectl does not know which fields are ours.
	c.write("crawler.yaml", strings.Replace(read(t, crawlerFile), "\nspec:", "\nspec:\n  strategy: {type: Recreate}", 1))
	c.run("kubectl create -f crawler.yaml")
	const show = "kubectl get deploy crawler -o jsonpath={.spec.template.spec}"
	before := c.run(show)

	follow("Install the chart and inject the sidecar", firstImage)
	c.pod("app=crawler", firstImage)
	n.work(c.template("crawler"), "installed")
	once := c.run(show)
	c.run("kubectl get deploy crawler -o json | fencerider inject - | kubectl apply -f -")
	if twice := c.run(show); twice != once {
		t.Errorf("a second injection makes\n%s\nof\n%s", twice, once)
	}

	follow("Upgrade the chart", secondImage)
	n.work(c.pod("app=crawler", secondImage).Spec, "upgraded")
	c.run("kubectl get deploy crawler -o yaml | fencerider inject --target fixed --image fixed - | kubectl apply -f -")
	n.work(c.pod("app=crawler", "fixed").Spec, "fixed")

	follow("Remove the sidecar", "")
	if after := c.run(show); after != before {
		t.Errorf("without its sidecar the workload is\n%s\nand was\n%s", after, before)
	}
	if left := c.list("configmaps,jobs"); len(left) > 0 {
		t.Errorf("the chart leaves %v", left)
	}
	c.run("kubectl apply -f crawler.yaml")
}

// template returns the pod that a deployment creates next. A pod of its previous template can have the same image.
func (c cluster) template(deployment string) spec {
	c.t.Helper()
	return c.list("deploy --field-selector metadata.name=" + deployment)[0].Spec.Template.Spec
}

// replaceProbes injects workloads with probes of another kind. The server refuses a probe that has both kinds.
func (c cluster) replaceProbes() {
	c.write("probed.yaml", strings.ReplaceAll(read(c.t, crawlerFile), "crawler", "probed")+"          livenessProbe: {exec: {command: [check]}}\n")
	for _, create := range []string{"create", "apply", "apply --server-side"} {
		c.run("kubectl " + create + " -f probed.yaml; kubectl get deploy probed -o yaml | fencerider inject --probes replace - | kubectl apply -f -")
		if got := c.list("deploy -l fencerider/sidecar --field-selector metadata.name=probed")[0].Spec.Template.Spec.Containers[0].LivenessProbe; got.HTTPGet.Path != "/worker/livez" {
			c.t.Errorf("after %s the probe is %+v", create, got)
		}
		c.run("kubectl delete deploy probed")
	}
}

// createExamples checks that the pods of every example are admitted.
func (c cluster) createExamples() {
	c.run("helm install --dependency-update own deploy/helm/example --set fencerider.networkPolicy.enabled=true; kubectl create -f deploy/kubernetes")
	for _, name := range []string{"queue-worker", "worker", "shard", "worker-job", "worker-jobs"} {
		c.pod("app.kubernetes.io/name="+name, firstImage)
	}
	c.pod("app=own", firstImage)
	notes := c.run("kubectl create secret generic echoed --from-file=amqp-password=<(echo a); helm install b " + chartDir + " --set name=b,auth.existingSecret=echoed,valkey.url=valkey://v,couchdb.url=http://f@c")
	if !strings.Contains(notes, "amqp-password in the secret echoed ends") || !strings.Contains(notes, "--name b --secret echoed -") {
		c.t.Errorf("the notes of a second release are\n%s", notes)
	}
	c.run("helm upgrade own deploy/helm/example --set fencerider.config.FENCERIDER_LOG_LEVEL=debug")
	leasetest.Eventually(c.t, "new settings start a new pod", func() bool { return len(c.list("replicasets -l app=own")) == 2 })
}

// compareRender holds the tests that run without Helm to what Helm does.
func (c cluster) compareRender() {
	values := servers + extras + fmt.Sprintf("metrics: {podMonitor: true, prometheusRule: %q}", read(c.t, "deploy/prometheus/fencerider.rules.yaml"))
	c.write("values.yaml", values)
	c.run("helm lint --strict -f values.yaml " + chartDir)
	own, err := render(c.t, values)
	check(c.t, err)
	normal := func(stream string) (objects []string) {
		// The hashes depend on the layout of YAML.
		for _, o := range decode[tree](c.t, regexp.MustCompile(`init-\w{8}|\w{64}`).ReplaceAllString(stream, "hash")) {
			objects = append(objects, fmt.Sprintf("%#v\n", o))
		}
		slices.Sort(objects)
		return objects
	}
	if got, want := normal(own), normal(c.run("helm template fencerider -f values.yaml "+chartDir)); !slices.Equal(got, want) {
		c.t.Errorf("the tests render\n%s\nHelm renders\n%s", got, want)
	}
}
