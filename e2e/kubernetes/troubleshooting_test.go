package kubernetes

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

// createKeySecret does what the page's `kubectl create secret` does with the files of the operator's key.
func (n *node) createKeySecret(dir string) {
	line := regexp.MustCompile(`kubectl create secret generic (\S+-api-keys)((?: --from-file=\S+)+)`).FindStringSubmatch(read(n.t, "docs/kubernetes.md"))
	require.NotNil(n.t, line)
	secret := map[string]string{}
	for flag := range strings.FieldsSeq(line[2]) {
		key, file, _ := strings.Cut(strings.TrimPrefix(flag, "--from-file="), "=")
		secret[key] = read(n.t, filepath.Join(dir, file))
	}
	n.secrets[line[1]] = secret
}

// TestTroubleshootingWorksUnderTheChart runs the commands of docs/runbook.md#run-the-commands with
// the container's variables, as `kubectl exec` does.
func TestTroubleshootingWorksUnderTheChart(t *testing.T) {
	t.Parallel()
	n, dir := newNode(t), t.TempDir()
	chart, err := render(t, fmt.Sprintf("{valkey: {url: %q}, couchdb: {url: %q}, amqp: {url: %q}}",
		harness.WithoutPassword(n.Valkey), harness.WithoutPassword(n.Couch), harness.WithoutPassword(n.AMQP)))
	check(t, err)
	objects := decode[object](t, chart)
	n.loadObjects(objects)
	harness.CreateOperatorKey(t, dir)
	n.createKeySecret(dir)
	n.complete(objects[len(objects)-1].Spec.Template.Spec)
	s := decode[object](t, inject(t, "--target", "stuck", crawlerFile))[0].Spec.Template.Spec
	p, sidecar := n.schedule(s), s.InitContainers[0]
	p.start(sidecar, sidecar.StartupProbe)

	run := func(line string, want int) string {
		inPod, ok := strings.CutPrefix(line, "kubectl exec -i deployment/crawler -c fencerider -- /fencerider ")
		require.True(t, ok, line)
		container := p.command(sidecar)
		cmd := exec.Command("sh", "-c", `"$0" `+inPod, container.Path)
		cmd.Dir, cmd.Env = dir, container.Env
		code, said := harness.ExitCode(cmd)
		require.Equal(t, want, code, "%s\n%s", line, said)
		return said
	}
	command, withKey := harness.TroubleshootingCommands(t, "Kubernetes")
	require.Contains(t, run(command("status"), 0), "stuck")
	require.Contains(t, run(command("doctor"), 0), "couchdb: login")
	require.Contains(t, run(command("upgrade --strict"), 0), "already")
	release := regexp.MustCompile(`lease force-release .*`).FindString(run(command("why stuck"), 0))
	run(command(release), 7)
	run(withKey(release), 0)
	require.Contains(t, run(command("lease history --target stuck"), 0), "operator")
}
