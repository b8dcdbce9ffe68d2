package kubernetes

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// These types have the fields of objects that the tests read.
type (
	reference struct{ Name, Key string }
	probe     struct {
		HTTPGet struct {
			Path        string
			Port        int
			HTTPHeaders []struct{ Name, Value string }
		}
	}
	container struct {
		Image         string
		Command, Args []string
		EnvFrom       []struct{ ConfigMapRef, SecretRef reference }
		Env           []struct {
			Name, Value string
			ValueFrom   struct{ SecretKeyRef reference }
		}
		VolumeMounts                                []struct{ Name, MountPath string }
		StartupProbe, LivenessProbe, ReadinessProbe probe
	}
	spec struct {
		InitContainers, Containers []container
		Volumes                    []struct {
			Name      string
			ConfigMap reference
		}
		Template *object
	}
	object struct {
		Kind     string
		Metadata struct{ Name string }
		Data     map[string]string
		Spec     spec
		Items    []object
	}
)

// node runs containers as processes, on the servers of a world. Volumes are temporary folders, and ports are free ones.
type node struct {
	*harness.World
	t *testing.T
	// passwords is the content of the secret fencerider.
	passwords map[string]string
	// configMaps and secrets have the data of each config map, and of each other secret.
	configMaps, secrets map[string]map[string]string
}

func newNode(t *testing.T) *node {
	t.Helper()
	n := &node{World: harness.NewWorldWithBuild(t, "plain"), t: t, secrets: map[string]map[string]string{}, configMaps: map[string]map[string]string{}}
	n.UseQueueExample("jobs")
	n.passwords = harness.Passwords(n.World)
	return n
}

func (n *node) loadObjects(objects []object) {
	for _, o := range objects {
		if o.Kind == "ConfigMap" {
			n.configMaps[o.Metadata.Name] = o.Data
		}
	}
}

// pod is a pod on a node.
type pod struct {
	*node
	dir   string
	ports *strings.Replacer
}

func (n *node) schedule(s spec) pod {
	n.t.Helper()
	dir, err := os.MkdirTemp("", "pod") // the path of a unix socket must be short
	check(n.t, err)
	n.t.Cleanup(func() { _ = os.RemoveAll(dir) })
	for _, v := range s.Volumes {
		check(n.t, os.Mkdir(filepath.Join(dir, v.Name), 0o700))
		check(n.t, os.Chmod(filepath.Join(dir, v.Name), 0o777)) // as an emptyDir
		for name, content := range n.configMaps[v.ConfigMap.Name] {
			harness.MustWrite(n.t, filepath.Join(dir, v.Name, name), content)
		}
	}
	return pod{n, dir, strings.NewReplacer("127.0.0.1:5984", harness.FreeAddr(n.t), "127.0.0.1:5672", harness.FreeAddr(n.t), "0.0.0.0:9464", harness.FreeAddr(n.t))}
}

// command prepares the process of a container. A container without a command has the sidecar's image.
func (p pod) command(c container) *exec.Cmd {
	p.t.Helper()
	if c.Command == nil {
		c.Command = []string{harness.Binary(p.t, "plain")}
	}
	cmd := exec.Command(c.Command[0], append(c.Command[1:], c.Args...)...)
	// This namespace does not exist before the chart's job has run.
	cmd.Env = []string{"FENCERIDER_NAMESPACE=" + p.Namespace + "-chart", "WORKER_DATABASE=" + p.DB, "WORKER_QUEUE=" + p.Queue}
	for _, from := range c.EnvFrom {
		for _, data := range []map[string]string{p.configMaps[from.ConfigMapRef.Name], p.secrets[from.SecretRef.Name]} {
			for name, value := range data {
				cmd.Env = append(cmd.Env, name+"="+value)
			}
		}
	}
	for _, v := range c.Env {
		value := p.ports.Replace(v.Value)
		for _, m := range c.VolumeMounts {
			if rest, ok := strings.CutPrefix(v.Value, m.MountPath); ok {
				value = filepath.Join(p.dir, m.Name, rest)
			}
		}
		if strings.HasPrefix(value, "/") && value == v.Value {
			p.t.Fatalf("%s=%s is on no volume", v.Name, value)
		}
		if secret := v.ValueFrom.SecretKeyRef; secret.Name == "fencerider" {
			value = p.passwords[secret.Key]
		}
		cmd.Env = append(cmd.Env, v.Name+"="+value)
	}
	return cmd
}

// start runs a container, and waits until each of the probes has succeeded.
func (p pod) start(c container, probes ...probe) (stop func()) {
	p.t.Helper()
	cmd := p.command(c)
	stop = background(p.t, cmd, syscall.SIGTERM)
	for _, probe := range probes {
		address := p.ports.Replace(fmt.Sprintf("http://0.0.0.0:%d%s", probe.HTTPGet.Port, probe.HTTPGet.Path))
		r, err := http.NewRequest(http.MethodGet, address, nil)
		check(p.t, err)
		r.Header.Set("User-Agent", "kube-probe/1.29")
		for _, header := range probe.HTTPGet.HTTPHeaders {
			r.Header.Set(header.Name, header.Value)
		}
		leasetest.Eventually(p.t, "the probe "+address, func() bool {
			a, err := p.Send(r)
			return err == nil && a.Code == http.StatusOK
		})
	}
	return stop
}

// background starts a process, which gets the signal at the end of the test at the latest.
func background(t *testing.T, cmd *exec.Cmd, end syscall.Signal) (stop func()) {
	t.Helper()
	out := &harness.Output{}
	cmd.Stdout, cmd.Stderr = out, out
	check(t, cmd.Start())
	stop = func() {
		_ = cmd.Process.Signal(end)
		_ = cmd.Wait()
	}
	t.Cleanup(func() {
		stop()
		if said := out.String(); t.Failed() {
			t.Logf("%s said\n%s", cmd.Path, said[max(0, len(said)-2000):])
		}
	})
	return stop
}

// complete runs the pod of a job.
func (n *node) complete(s spec) {
	n.t.Helper()
	output(n.t, n.schedule(s).command(s.Containers[0]))
}

// work runs a pod of the crawler, until its result for the target is stored with a stamp.
func (n *node) work(s spec, key string) {
	n.t.Helper()
	assert.Positive(n.t, harness.StampToken(n.result(s, key)), "the result for %s has a stamp", key)
}

// observe is work for a pod whose sidecar must pass the result on unchanged.
func (n *node) observe(s spec, key string) {
	n.t.Helper()
	assert.Zero(n.t, harness.StampToken(n.result(s, key)), "the result for %s has no stamp", key)
}

// result runs a pod of the crawler, until it has stored its result for the target.
func (n *node) result(s spec, key string) (stored harness.Response) {
	n.t.Helper()
	p, sidecar, worker := n.schedule(s), s.InitContainers[0], s.Containers[0]
	defer p.start(sidecar, sidecar.StartupProbe, sidecar.LivenessProbe, sidecar.ReadinessProbe)()
	defer p.start(worker, worker.StartupProbe, worker.LivenessProbe)()
	check(n.t, n.Channel.PublishWithContext(n.t.Context(), "", n.Queue, false, false, amqp091.Publishing{Body: fmt.Appendf(nil, `{"target_id":%q}`, key)}))
	leasetest.Eventually(n.t, "a result for "+key, func() bool {
		var err error
		stored, err = n.Do(n.CouchURLWithoutAuth(), http.MethodGet, "/"+key, "")
		return err == nil && stored.Code == http.StatusOK
	})
	return stored
}

func TestInjectedWorkersAreFencedWithTheChartsSettings(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	chart, err := render(t, fmt.Sprintf("{valkey: {url: %q}, couchdb: {url: %q}, amqp: {url: %q}, policy: %q, config: {FENCERIDER_COUCH_MAX_BODY_BYTES: 16777216}}",
		harness.WithoutPassword(n.Valkey), harness.WithoutPassword(n.Couch), harness.WithoutPassword(n.AMQP), read(t, n.Policy)))
	check(t, err)
	objects := decode[object](t, chart)
	n.loadObjects(objects)
	job := objects[len(objects)-1].Spec.Template.Spec
	n.complete(job)
	checkFiles := func() (int, string) { return harness.ExitCode(n.schedule(job).command(job.InitContainers[0])) }
	if code, said := checkFiles(); code != 0 {
		t.Errorf("the job refuses valid settings with exit code %d: %s", code, said)
	}
	files := n.configMaps["fencerider-files"]
	files["policy.yaml"] += "cuoch: {}"
	if code, said := checkFiles(); code != 2 || !strings.Contains(said, "cuoch") {
		t.Errorf("the job does not refuse a policy that a sidecar refuses: exit code %d, %s", code, said)
	}
	files["policy.yaml"] = read(t, n.Policy)
	// A pod may be stopped before it has acknowledged its job. So those that can do any target come last.
	n.work(decode[object](t, inject(t, "--target", "fixed", crawlerFile))[0].Spec.Template.Spec, "fixed")
	n.work(decode[object](t, inject(t, crawlerFile))[0].Spec.Template.Spec, "of-a-job")
	n.observe(decode[object](t, inject(t, "--set", "FENCERIDER_MODE=observe", crawlerFile))[0].Spec.Template.Spec, "observed")
}
