package e2e

import (
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// imageUser is the user and the group of the image.
const imageUser = 65532

const bootID = "/proc/sys/kernel/random/boot_id"

// imageRoot creates the binary and the directories that the last stage of the Dockerfile copies.
func imageRoot(t *testing.T) string {
	t.Helper()
	text, err := os.ReadFile("Dockerfile")
	require.NoError(t, err)
	build, last, _ := strings.Cut(string(text), "FROM scratch")
	require.Contains(t, last, "USER 65532:65532")
	created := strings.Fields(regexp.MustCompile(`mkdir -p .*`).FindString(build))
	root := t.TempDir()

	for _, m := range regexp.MustCompile(`(?m)^COPY --from=build (--chown=65532:65532 )?(\S+) (\S+)$`).FindAllStringSubmatch(last, -1) {
		owned, from, to := m[1] != "", m[2], filepath.Join(root, m[3])
		switch {
		case from == "/fencerider":
			cmd := exec.Command("go", "build", "-race=false", "-ldflags=-s -w", "-o", to, "./cmd/fencerider")
			cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
			harness.Must(t, cmd)
		case strings.HasPrefix(from, "/out/"):
			require.Contains(t, created, from)
			require.NoError(t, os.MkdirAll(to, 0o755))
		}
		if owned {
			require.NoError(t, os.Chown(to, imageUser, imageUser))
		}
	}

	// A container runtime mounts /proc. The sidecar needs only this file of it to start.
	harness.Must(t, exec.Command("install", "-D", bootID, filepath.Join(root, bootID)))
	return root
}

func TestJobRunsWithOnlyTheFilesOfTheImage(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		leasetest.Lacks(t, "root")
	}
	w := harness.NewWorld(t)
	w.WithPolicy("delivery.yaml")
	root := imageRoot(t)
	harness.Must(t, exec.Command("cp", w.Policy, root))
	harness.Must(t, exec.Command("chmod", "-R", "a+rX", root))
	s := w.Prepare("guarded", nil, []string{"run"},
		"FENCERIDER_POLICY_FILE=/policy.yaml", "FENCERIDER_SOCKET_DIR=/run/fencerider", "FENCERIDER_TTL_DEFAULT=2m", "TMPDIR=")
	s.Cmd.Path, s.Cmd.Dir = "/fencerider", "/"
	s.Cmd.SysProcAttr = &syscall.SysProcAttr{Chroot: root, Credential: &syscall.Credential{Uid: imageUser, Gid: imageUser}}
	s.Begin()
	s.Ready()

	publishJobs(w, w.Queue, "x")
	_, jobs := taker(s, w.Queue, 1)
	d := awaitJob(w, jobs)
	countsAgain(t, s, of(t, d))

	picture := strings.Repeat("p", 3<<20)
	ofUnknownLength := io.MultiReader(strings.NewReader(picture))
	r, err := http.NewRequest(http.MethodPut, "http://"+s.Couch+"/"+w.DB+"/x/picture?rev="+w.Get("x")["_rev"].(string), ofUnknownLength)
	require.NoError(t, err)
	r.Header.Set("Content-Type", "image/png")
	w.Credentials(r)
	a, err := w.Send(r)
	require.NoError(t, err)
	require.Equal(t, http.StatusCreated, a.Code, a.Body)

	require.NoError(t, d.Ack(false))
	w.Released("x")
	stored := len(w.Direct(http.MethodGet, "/x/picture", "", http.StatusOK).Body)
	assert.Equal(t, len(picture), stored)
	s.Stop()
}
