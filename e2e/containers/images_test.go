package containers

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// version is the number that the tested release gets.
const version = "v1.2.3"

// release has the files of a release, and a store with the images that its compose file builds.
type release struct {
	files string
	// env makes buildah use that store.
	env []string
}

// buildRelease collects the files of a release, and builds each image of its compose file.
func buildRelease(t *testing.T) *release {
	t.Helper()
	harness.SkipUnlessPrepared(t, "minutes to build the image")
	if os.Geteuid() != 0 {
		leasetest.SkipOrFail(t, "root")
	}
	leasetest.RequireTool(t, "buildah", "--version")
	store := t.TempDir()
	settings := filepath.Join(store, "storage.conf")
	harness.MustWrite(t, settings, fmt.Sprintf("[storage]\ndriver=\"vfs\"\ngraphroot=\"%[1]s/graph\"\nrunroot=\"%[1]s/run\"\n", store))
	r := &release{files: t.TempDir(), env: []string{
		"PATH=" + os.Getenv("PATH"), "HOME=" + store, "TMPDIR=" + store, "CONTAINERS_STORAGE_CONF=" + settings, "BUILDAH_ISOLATION=chroot",
	}}

	// The binary only writes manual pages here. The umask of a release lets every user read its files.
	harness.MustRun(t, exec.Command("sh", "-c", `umask 022; deploy/release-files.sh "$@"`, "sh", r.files, harness.Binary(t, "plain"), version))
	harness.MustRun(t, exec.Command("chmod", "-R", "a+rX", r.files))

	// The build has no network, so it takes its modules from this machine's cache.
	harness.MustRun(t, exec.Command("go", "mod", "download"))
	harness.MustRun(t, exec.Command("go", "mod", "download", "-modfile=.tools/notices.mod"))
	bases := regexp.MustCompile(`(?s)\nFROM (golang:\S+).*\nFROM (debian:\S+)`).FindStringSubmatch(read(t, filepath.Join(r.files, "Dockerfile")))
	require.NotNil(t, bases, "the Dockerfile has other base images than the stand-ins")
	r.must(t, "e2e/containers/testdata/bases.sh", bases[1], bases[2])

	built := map[string]bool{}
	for _, s := range readCompose(t, r.composeFile(), nil) {
		if s.Build != nil && !built[s.Build.image()] {
			built[s.Build.image()] = true
			r.build(t, *s.Build)
		}
	}
	return r
}

func (r *release) composeFile() string { return filepath.Join(r.files, "deploy", "compose.yaml") }

// path returns the file that a path in the compose file names.
func (r *release) path(relative string) string {
	return filepath.Join(filepath.Dir(r.composeFile()), relative)
}

// build builds one image. It shares Go and its caches with this machine.
func (r *release) build(t *testing.T, b build) {
	t.Helper()
	folder := func(name string) string {
		return strings.TrimSpace(harness.MustRun(t, exec.Command("go", "env", name)))
	}
	r.must(t, "unshare", "--net", "buildah", "bud", "--pull=never", "--layers", "--format=docker", "--network=host",
		"-v", folder("GOROOT")+":/usr/local/go:ro", "-v", folder("GOMODCACHE")+":/go/pkg/mod:ro", "-v", folder("GOCACHE")+":/root/.cache/go-build",
		"--target="+b.Target, "--tag="+b.image(), r.path(b.Context))
}

// command prepares a command that works on the release's images.
func (r *release) command(args ...string) *exec.Cmd {
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Env = r.env
	return cmd
}

// must runs such a command, and returns its output.
func (r *release) must(t testing.TB, args ...string) string {
	t.Helper()
	return strings.TrimSpace(harness.MustRun(t, r.command(args...)))
}

// imageConfig is what an image says about its containers.
type imageConfig struct {
	Entrypoint, Cmd []string
	Labels          map[string]string
	Healthcheck     struct{ Test []string }
}

func (r *release) inspect(t testing.TB, image string) imageConfig {
	t.Helper()
	var inspected struct {
		Docker struct{ Config imageConfig }
	}
	require.NoError(t, json.Unmarshal([]byte(r.must(t, "buildah", "inspect", "--type=image", image)), &inspected))
	return inspected.Docker.Config
}

// buildWithoutGate returns a binary like that of the image, but with the build tag gateoff.
func buildWithoutGate(t *testing.T) string {
	t.Helper()
	binary := filepath.Join(t.TempDir(), "fencerider")
	cmd := exec.Command("go", "build", "-trimpath", "-buildvcs=false", "-tags=gateoff", "-ldflags=-s -w", "-o", binary, "./cmd/fencerider")
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0", "GOFLAGS=-race=false")
	harness.MustRun(t, cmd)
	require.NoError(t, os.Chmod(binary, 0o755)) //nolint:gosec // the image's user runs it
	return binary
}

func read(t testing.TB, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	return string(text)
}
