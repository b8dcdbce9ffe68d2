//go:build cluster

package kubernetes

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// cluster is a private control plane without nodes. Its commands run in a temporary folder, which is also their home, so
// they know no other cluster.
type cluster struct {
	t   *testing.T
	dir string
}

func startCluster(t *testing.T) cluster {
	t.Helper()
	c := cluster{t, t.TempDir()}
	check(t, os.CopyFS(filepath.Join(c.dir, "deploy/helm"), os.DirFS("deploy/helm")))
	check(t, os.CopyFS(filepath.Join(c.dir, "deploy/kubernetes"), os.DirFS("deploy/kubernetes")))
	check(t, os.Symlink(harness.Binary(t, "plain"), filepath.Join(c.dir, "fencerider")))
	etcd, peer, api, token := "http://"+harness.FreeAddr(t), "http://"+harness.FreeAddr(t), harness.FreeAddr(t), rand.Text()
	host, port, _ := net.SplitHostPort(api)
	c.write("tokens", token+",admin,admin,system:masters\n")
	c.write("kubeconfig", fmt.Sprintf(`apiVersion: v1
kind: Config
current-context: test
clusters: [{name: test, cluster: {server: "https://%s", certificate-authority: apiserver.crt}}]
users: [{name: test, user: {token: %q}}]
contexts: [{name: test, context: {cluster: test, user: test, namespace: workers}}]`, api, token))
	c.run("openssl genrsa -out accounts.key 2048")
	serve := func(words ...string) { background(t, c.command("exec "+strings.Join(words, " ")), syscall.SIGKILL) }
	serve("etcd --listen-client-urls", etcd, "--advertise-client-urls", etcd, "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer, "--initial-cluster default="+peer)
	// The etcd of conda-forge is too old for the watch cache of later versions.
	serve("kube-apiserver --watch-cache=false --etcd-servers", etcd, "--bind-address", host, "--advertise-address", host, "--secure-port", port,
		"--endpoint-reconciler-type none --cert-dir . --token-auth-file tokens --authorization-mode RBAC --service-cluster-ip-range 10.0.0.0/24",
		"--service-account-issuer test --service-account-key-file accounts.key --service-account-signing-key-file accounts.key")
	c.await("kubectl get --raw /readyz")
	serve("kube-controller-manager --kubeconfig kubeconfig --secure-port 0 --leader-elect=false --controllers deployment,replicaset,statefulset,job,serviceaccount,garbagecollector")
	c.run("kubectl create namespace workers && kubectl label namespace workers pod-security.kubernetes.io/enforce=restricted")
	c.await("kubectl get serviceaccount default")
	return c
}

func (c cluster) write(name, content string) {
	harness.MustWrite(c.t, filepath.Join(c.dir, name), content)
}

func (c cluster) command(script string) *exec.Cmd {
	cmd := exec.Command("bash", "-eo", "pipefail", "-c", script)
	cmd.Dir, cmd.Env = c.dir, []string{"HOME=" + c.dir, "KUBECONFIG=" + filepath.Join(c.dir, "kubeconfig"), "PATH=" + c.dir + ":" + os.Getenv("PATH")}
	return cmd
}

func (c cluster) run(script string) string {
	c.t.Helper()
	return output(c.t, c.command(script))
}

func (c cluster) await(script string) {
	c.t.Helper()
	leasetest.EventuallyIn(c.t, 3*time.Minute, script, func() bool { return c.command(script).Run() == nil })
}

func (c cluster) list(what string) []object {
	c.t.Helper()
	return decode[object](c.t, c.run("kubectl get -o yaml "+what))[0].Items
}

// pod waits for a pod that has the label, and whose first container has the image.
func (c cluster) pod(label, image string) (found object) {
	c.t.Helper()
	leasetest.Eventually(c.t, "a pod with "+label+" and "+image, func() bool {
		return slices.ContainsFunc(c.list("pods -l "+label), func(o object) bool {
			found = o
			return slices.Concat(o.Spec.InitContainers, o.Spec.Containers)[0].Image == image
		})
	})
	return found
}

// definition is the part of an OpenAPI definition that says which fields exist, and their types.
type definition struct {
	Ref        string                 `json:"$ref,omitempty"`
	Type       string                 `json:"type,omitempty"`
	Required   []string               `json:"required,omitempty"`
	Items      *definition            `json:"items,omitempty"`
	Properties map[string]*definition `json:"properties,omitempty"`
	Additional *definition            `json:"additionalProperties,omitempty"`
	Not        *definition            `json:"not,omitempty"`
}

// schema returns the server's definitions of the kinds that we ship, as a JSON Schema that refuses unknown fields.
func (c cluster) schema() string {
	var api struct{ Definitions map[string]*definition }
	check(c.t, json.Unmarshal([]byte(c.run("kubectl get --raw /openapi/v2")), &api))
	var lines []string
	var visit func(d *definition)
	visit = func(d *definition) {
		if d == nil {
			return
		}
		if d.Ref != "" {
			long, short := filepath.Base(d.Ref), filepath.Ext(d.Ref)[1:]
			d.Ref = "#/definitions/" + short
			if to := api.Definitions[long]; to != nil {
				delete(api.Definitions, long)
				if short == "IntOrString" || short == "Quantity" {
					to.Type = ""
				}
				visit(to)
				b, _ := json.Marshal(to)
				lines = append(lines, fmt.Sprintf("%q: %s", short, b))
			}
		}
		visit(d.Items)
		visit(d.Additional)
		delete(d.Properties, "status")
		for _, field := range d.Properties {
			visit(field)
			d.Additional = &definition{Not: &definition{}}
		}
	}
	for _, kind := range []string{"apps.v1.Deployment", "apps.v1.StatefulSet", "batch.v1.Job", "core.v1.ConfigMap", "networking.v1.NetworkPolicy"} {
		visit(&definition{Ref: "io.k8s.api." + kind})
	}
	slices.Sort(lines)
	return `{"$schema": "http://json-schema.org/draft-07/schema#", "definitions": {` + "\n" + strings.Join(lines, ",\n") + "\n}}\n"
}
