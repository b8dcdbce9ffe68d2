package containers

import (
	"cmp"
	"io"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/couch/registry"
	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
)

// service has the fields of a Compose service that these tests carry out.
type service struct {
	Build               *build
	Entrypoint, Command []string
	Environment         map[string]string
	User                string
	Volumes, Ports      []string
	NetworkMode         string `yaml:"network_mode"`
}

type build struct{ Context, Target string }

func (b build) image() string { return "localhost/" + cmp.Or(b.Target, "fencerider") }

// readCompose returns the services of a compose file. Like Compose, it replaces ${NAME:-default} and $$.
func readCompose(t testing.TB, path string, variables map[string]string) map[string]*service {
	t.Helper()
	text := os.Expand(read(t, path), func(reference string) string {
		if reference == "$" {
			return "$"
		}
		name, fallback, _ := strings.Cut(reference, ":-")
		return cmp.Or(variables[name], fallback)
	})
	var file struct{ Services map[string]*service }
	require.NoError(t, yaml.Unmarshal([]byte(text), &file))
	return file.Services
}

// project runs the services of the compose file on the servers of a world.
type project struct {
	*harness.World
	release  *release
	services map[string]*service
	// names puts the world's users, database and queue in the place of those in the compose file.
	names *strings.Replacer
	// beforeCouchDB is called for each request of a container to CouchDB, and may delay it.
	beforeCouchDB func(method, path string)
	networks      map[string]*network
	volumes       map[string]string
	containers    map[string]string
}

// newProject runs the services that prepare the servers.
func newProject(t *testing.T, r *release) *project {
	t.Helper()
	w := emptyWorld(t)
	password := func(server *url.URL) string { p, _ := server.User.Password(); return p }
	p := &project{
		World: w, release: r, beforeCouchDB: func(_, _ string) {},
		networks: map[string]*network{}, volumes: map[string]string{}, containers: map[string]string{},
		services: readCompose(t, r.composeFile(), map[string]string{
			"VALKEY_PASSWORD": password(w.Valkey), "COUCHDB_PASSWORD": password(w.Couch), "RABBITMQ_PASSWORD": password(w.AMQP),
		}),
		names: strings.NewReplacer(
			"valkey://", "valkey://"+w.Valkey.User.Username()+"@",
			"//admin@", "//"+w.Couch.User.Username()+"@", `"admin:`, `"`+w.Couch.User.Username()+":",
			"//worker@", "//"+w.AMQP.User.Username()+"@", "--username worker", "--username "+w.AMQP.User.Username(),
			"/results", "/"+w.DB, "database: results", "database: "+w.DB,
			"-q jobs", "-q "+w.Queue, "-r jobs", "-r "+w.Queue, "queue: jobs", "queue: "+w.Queue,
		),
	}
	p.up("setup").requireSuccess()
	p.up("init").requireSuccess()
	return p
}

// emptyWorld returns a world whose database, queue and namespace do not exist yet.
func emptyWorld(t *testing.T) *harness.World {
	t.Helper()
	w := harness.NewWorld(t)
	w.DeleteDatabase()
	_, err := w.Channel.QueueDelete(w.Queue, false, false, false)
	require.NoError(t, err)
	w.DB, w.Namespace = w.DB+"-new", w.Namespace+"-new"

	tokens, err := registry.Open(registry.Options{Couch: client.New(w.Couch, client.Options{}), Namespace: w.Namespace})
	require.NoError(t, err)
	t.Cleanup(func() { _ = tokens.Close() })
	w.Store, err = valkeystore.Open(valkeystore.Options{URL: w.Valkey.String(), Namespace: w.Namespace, Registry: tokens})
	require.NoError(t, err)
	t.Cleanup(w.Store.Close)
	return w
}

// network returns the network of a service: its own, or that of the service in its network_mode.
func (p *project) network(name string) *network {
	owner := cmp.Or(strings.TrimPrefix(p.services[name].NetworkMode, "service:"), name)
	require.Contains(p.T, p.services, owner)
	if p.networks[owner] == nil {
		p.networks[owner] = newNetwork(p.World, p.beforeCouchDB)
	}
	return p.networks[owner]
}

// container returns the container of a service, and creates it at the first call.
func (p *project) container(name string) string {
	if p.containers[name] == "" {
		// Without a name of its own, buildah would choose the same one for two tests at once.
		p.containers[name] = p.release.must(p.T, "buildah", "from", "--pull=never", "--name="+p.DB+"-"+name, p.services[name].Build.image())
	}
	return p.containers[name]
}

// volume returns a volume of a service with its path on this machine. Like Docker, it fills a new named volume from the image.
func (p *project) volume(name, volume string) string {
	source, rest, _ := strings.Cut(volume, ":")
	if filepath.IsAbs(source) {
		return volume
	}
	if p.volumes[source] == "" {
		path := filepath.Join(p.T.TempDir(), "volume")
		if strings.HasPrefix(source, "./") {
			p.release.must(p.T, "cp", "-a", p.release.path(source), path)
			policy := filepath.Join(path, "policy.yaml")
			harness.MustWrite(p.T, policy, p.names.Replace(read(p.T, policy)))
			require.NoError(p.T, os.Chmod(policy, 0o644)) //nolint:gosec // as in a release
		} else {
			inside, _, _ := strings.Cut(rest, ":")
			p.release.must(p.T, "cp", "-a", p.release.must(p.T, "buildah", "mount", p.container(name))+inside, path)
		}
		p.volumes[source] = path
	}
	return p.volumes[source] + ":" + rest
}

// process is a command that runs in a container.
type process struct {
	harness.Output
	stdout harness.Output
	t      testing.TB
	name   string
	cmd    *exec.Cmd
	ended  chan struct{}
}

// up starts the command of a service.
func (p *project) up(name string) *process {
	p.T.Helper()
	s := p.services[name]
	image := p.release.inspect(p.T, s.Build.image())
	entrypoint, command := s.Entrypoint, s.Command
	if entrypoint == nil {
		entrypoint = image.Entrypoint
		if command == nil {
			command = image.Cmd
		}
	}
	return p.exec(name, s.User, slices.Concat(entrypoint, command)...)
}

// exec starts a command in the container of a service, as a user; without one, as the image's user. The command and all that it
// starts are killed at the end of the test.
func (p *project) exec(name, user string, command ...string) *process {
	p.T.Helper()
	s, network := p.services[name], p.network(name)
	args := []string{
		"unshare", "--pid", "--fork", "--mount-proc", "--kill-child",
		"buildah", "run", "--network=host", "--no-hosts", "-v", network.hosts + ":/etc/hosts:ro",
		"-e", "FENCERIDER_NAMESPACE=" + p.Namespace, "-e", "WORKER_DATABASE=" + p.DB, "-e", "WORKER_QUEUE=" + p.Queue,
	}
	if user != "" {
		args = append(args, "--user="+user)
	}
	for variable, value := range s.Environment {
		args = append(args, "-e", variable+"="+p.names.Replace(value))
	}
	for _, volume := range s.Volumes {
		args = append(args, "-v", p.volume(name, volume))
	}
	args = append(args, "--", p.container(name))
	for _, word := range command {
		args = append(args, p.names.Replace(word))
	}

	run := &process{t: p.T, name: name, cmd: p.release.command(args...), ended: make(chan struct{})}
	run.cmd.Stdout, run.cmd.Stderr = io.MultiWriter(run, &run.stdout), run
	run.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	require.NoError(p.T, network.inside(run.cmd.Start))
	go func() {
		defer close(run.ended)
		_ = run.cmd.Wait()
	}()
	p.T.Cleanup(func() {
		_ = run.cmd.Process.Kill()
		if <-run.ended; p.T.Failed() {
			p.T.Logf("%s: %s\n%s", name, command, run)
		}
	})
	return run
}

// exitCode waits for the end of the command.
func (p *process) exitCode() int {
	p.t.Helper()
	require.True(p.t, harness.WaitForSignal(p.ended), "%s does not end", p.name)
	return p.cmd.ProcessState.ExitCode()
}

// requireSuccess waits for the exit code 0, and returns the command's output.
func (p *process) requireSuccess() string {
	p.t.Helper()
	require.Zero(p.t, p.exitCode(), "the exit code of %s", p.name)
	return p.String()
}

// expectOutput waits until the output has a text.
func (p *process) expectOutput(text string) {
	p.t.Helper()
	leasetest.Eventually(p.t, p.name+" says "+text, func() bool { return strings.Contains(p.String(), text) })
}
