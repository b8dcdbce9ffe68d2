package containers

import (
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime/debug"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestMain(m *testing.M) { os.Exit(harness.Main(m)) }

func TestComposeFile(t *testing.T) {
	r := buildRelease(t)
	withoutGate := buildWithoutGate(t) + ":/fencerider:ro"

	t.Run("a revoked job is done once", func(t *testing.T) {
		t.Parallel()
		p := newProject(t, r)
		if hasTag("gateoff") {
			p.mountInSidecars(withoutGate)
		}

		revoked := revokeRunningJob(p)

		assert.EqualValues(t, 1, p.Get("order-7")["count"], "the late write has arrived")
		assert.Contains(t, revoked, "has lost order-7")
	})

	t.Run("without the gate its late write arrives", func(t *testing.T) {
		t.Parallel()
		p := newProject(t, r)
		p.mountInSidecars(withoutGate)

		revokeRunningJob(p)

		assert.EqualValues(t, 2, p.Get("order-7")["count"])
	})

	t.Run("the worker stops a job whose lease is taken away as printed", func(t *testing.T) {
		t.Parallel()
		p := newProject(t, r)
		steps, variables := documentedCommands(t, runbookPage, "Force-release a lease in Docker Compose"), map[string]string{}
		require.Len(t, steps, 7)
		variables["pepper"] = strings.TrimSpace(harness.MustRun(t, exec.Command("sh", "-ec", steps[0]+"; echo $pepper")))
		sidecar := p.startSidecar("sidecar-a")
		p.runCommands(variables, steps[1])
		p.recreate(sidecar, variables, steps[2])
		worker := p.up("worker-a")

		p.runCommands(variables, steps[3])
		worker.expectOutput("starts order-8")
		p.runCommands(variables, documentedCommands(t, runbookPage, "See all sidecars from a container")[:2]...)
		p.runCommands(variables, steps[4], steps[5])

		worker.expectOutput("has lost order-8, which will run again")
		p.Direct(http.MethodGet, "/order-8", "", http.StatusNotFound)
	})

	t.Run("dead letters are sent again as printed", func(t *testing.T) {
		t.Parallel()
		p := newProject(t, r)
		letters := harness.NewDeadLetters(t, p.World, nil)
		letters.Fill(2, nil)
		secret, _ := p.AMQP.User.Password()
		file := filepath.Join(t.TempDir(), "password")
		require.NoError(t, os.WriteFile(file, []byte(secret), 0o644)) //nolint:gosec // the container's user reads it
		p.mountInSidecars(file + ":/password:ro")
		// The file takes the place of the terminal.
		own := strings.NewReplacer(" jobs ", " "+p.Queue+" ", "-user worker", "-user "+p.AMQP.User.Username()+" --rabbitmq-password-file /password")
		steps := documentedCommands(t, runbookPage, "Run the commands in a container")
		steps = slices.DeleteFunc(steps, func(line string) bool { return !strings.Contains(line, "--rabbitmq-user") })
		require.Len(t, steps, 2, "count and resend")

		p.runCommands(map[string]string{}, own.Replace(steps[0]), own.Replace(steps[1]))

		letters.WaitForDepth(p.Queue, 2)
		letters.WaitForDepth(letters.Dead, 0)
	})

	t.Run("the sockets admit the worker's user and no third one", func(t *testing.T) {
		t.Parallel()
		p := newProject(t, r)
		const stranger = "2000:2000"
		sidecar := p.startSidecar("sidecar-a")

		p.exec("worker-a", p.services["worker-a"].User, "fencerider", "status").requireSuccess()

		assert.NotZero(t, p.exec("worker-a", stranger, "fencerider", "quit").exitCode())
		sidecar.expectOutput("refused a socket connection from a Unix user that is not authorized")
		p.exec("worker-a", stranger, "fencerider", "follow", "--", "true").expectOutput("FENCERIDER_WORKER_UID=2000")
		p.awaitHealth("sidecar-a")
	})

	t.Run("the sidecar runs as any user", func(t *testing.T) {
		t.Parallel()
		p := newProject(t, r)
		s := p.services["sidecar-a"]
		s.User = "1234:1234"
		delete(s.Environment, "FENCERIDER_WORKER_UID")
		delete(s.Environment, "FENCERIDER_POLICY_FILE")
		s.Command = []string{"run", "--tenant=t", "--program=p", "--namespace=n", "--actor=a", "--target=order-7"}
		p.startSidecar("sidecar-a")

		// An attachment of unknown length needs a temporary file.
		picture := strings.Repeat("p", 3<<20)
		p.request("sidecar-a", http.MethodPut, "127.0.0.1:5984/"+p.DB+"/order-7/picture", io.MultiReader(strings.NewReader(picture)))
		assert.Len(t, p.Direct(http.MethodGet, "/order-7/picture", "", http.StatusOK).Body, len(picture))

		p.exec("worker-a", s.User, "fencerider", "follow", "--", "true").requireSuccess()
		p.up("worker-a").expectOutput("has no permission to open its event socket; start the sidecar with FENCERIDER_WORKER_UID=1000")
	})

	t.Run("the image knows its version", func(t *testing.T) {
		t.Parallel()
		image := build{}.image()
		container := r.must(t, "buildah", "from", "--pull=never", image)

		assert.Contains(t, r.must(t, "buildah", "run", "--network=host", container, "/fencerider", "--version"), version)

		labels := r.inspect(t, image).Labels
		commit := strings.TrimSpace(harness.MustRun(t, exec.Command("git", "rev-parse", "HEAD")))
		assert.Equal(t, version, labels["org.opencontainers.image.version"])
		assert.Equal(t, commit, labels["org.opencontainers.image.revision"])
		assert.Equal(t, "Apache-2.0", labels["org.opencontainers.image.licenses"])
	})
}

// revokeRunningJob sends the job of the manual, and revokes its lease while worker a reads the job's document. That worker
// has made its last check of the lease, so it writes late. Then worker b runs the job. The result is the output of worker a.
func revokeRunningJob(p *project) string {
	t := p.T
	reading, resume := p.stallFirstRead("order-7")
	p.startSidecar("sidecar-a")
	a := p.up("worker-a")

	p.runCommands(map[string]string{}, documentedCommands(p.T, composePage, "Run the example")[2])
	require.True(t, harness.WaitForSignal(reading), "worker a does not begin the job")
	assert.Contains(t, p.statusPage("pod-a"), "order-7")

	order, err := leaseclient.Identity{
		TenantID: "default", ProgramID: "default", TargetNamespace: "default", TargetID: "order-7", ActorName: "default",
	}.Normalize()
	require.NoError(t, err)
	revoked := p.InvalidateLease(order, leaseclient.StateRevoked)

	resume()
	hasEnded := regexp.MustCompile(`has (lost|finished) order-7`)
	leasetest.Eventually(t, "worker a ends its run", func() bool { return hasEnded.MatchString(a.String()) })

	p.up("setup").requireSuccess() // as at each `docker compose up`
	p.up("init").requireSuccess()
	p.up("sidecar-b")
	p.up("worker-b").expectOutput("has finished order-7")
	assert.Greater(t, p.DocumentToken("order-7"), revoked.Token)
	assert.Contains(t, p.statusPage("pod-b"), "order-7")
	return a.String()
}

// stallFirstRead delays the first read of a document until resume is called.
func (p *project) stallFirstRead(document string) (stalled <-chan struct{}, resume func()) {
	var reads atomic.Int32
	reached, resumed := make(chan struct{}), make(chan struct{})
	p.beforeCouchDB = func(method, path string) {
		isRead := method == http.MethodGet && path == "/"+p.DB+"/"+document
		if isRead && reads.Add(1) == 1 {
			close(reached)
			select {
			case <-resumed:
			case <-p.T.Context().Done():
			}
		}
	}
	return reached, func() { close(resumed) }
}

// startSidecar starts a sidecar, and waits until it is healthy.
func (p *project) startSidecar(name string) *process {
	p.T.Helper()
	sidecar := p.up(name)
	p.awaitHealth(name)
	return sidecar
}

// awaitHealth repeats the image's health check until it passes.
func (p *project) awaitHealth(name string) {
	p.T.Helper()
	s := p.services[name]
	check := p.release.inspect(p.T, s.Build.image()).Healthcheck.Test
	require.NotEmpty(p.T, check, "the image has no health check")
	leasetest.Eventually(p.T, name+" is healthy", func() bool { return p.exec(name, s.User, check[1:]...).exitCode() == 0 })
}

// statusPage returns the page at the port that a pod publishes. That must be published on loopback only.
func (p *project) statusPage(pod string) string {
	p.T.Helper()
	require.Len(p.T, p.services[pod].Ports, 1)
	published := strings.Split(p.services[pod].Ports[0], ":")
	require.Equal(p.T, "127.0.0.1", published[0])
	return p.request(pod, http.MethodGet, ownAddress+":"+published[2], nil)
}

// request sends a request that must succeed, in the network of a service. It returns the body of the response.
func (p *project) request(name, method, address string, body io.Reader) string {
	p.T.Helper()
	request, err := http.NewRequest(method, "http://"+address, body)
	require.NoError(p.T, err)
	request.Header.Set("Content-Type", "application/octet-stream")
	response, err := p.network(name).client().Do(request)
	require.NoError(p.T, err)
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	require.NoError(p.T, err)
	require.Less(p.T, response.StatusCode, http.StatusMultipleChoices, "%s", text)
	return string(text)
}

func (p *project) mountInSidecars(volume string) {
	for _, name := range []string{"sidecar-a", "sidecar-b"} {
		p.services[name].Volumes = append(p.services[name].Volumes, volume)
	}
}

// hasTag reports whether this test was built with a tag.
func hasTag(tag string) bool {
	info, _ := debug.ReadBuildInfo()
	return slices.ContainsFunc(info.Settings, func(s debug.BuildSetting) bool { return s.Key == "-tags" && strings.Contains(s.Value, tag) })
}
