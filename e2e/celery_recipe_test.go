package e2e

import (
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// Celery runs with the example's policy, its default control messages and the user of the setup script. Its
// producer sends a URL by delay, with a countdown, for a retry and through a chain.
func TestCeleryRecipe(t *testing.T) {
	t.Parallel()
	needs(t, python, "-c", "import kombu, celery")
	w, dir := newWorld(t), t.TempDir()
	run := func(env []string, command ...string) {
		t.Helper()
		cmd := exec.Command(command[0], command[1:]...)
		cmd.Env = append(os.Environ(), env...)
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%s: %v\n%s", command, err, out)
		}
	}
	ctl, password := []string{"../deploy/services.sh", "ctl", os.Getenv("FENCERIDER_TEST_SERVICES_DIR")}, filepath.Join(dir, "password")
	mustWrite(t, password, "secret\n")
	run([]string{"CELERY=true", "SIDECAR_USER=" + w.queue, "SIDECAR_PASSWORD_FILE=" + password, "RABBITMQCTL=" + strings.Join(ctl, " ")}, "../deploy/rabbitmq/setup.sh", w.queue, w.queue)
	t.Cleanup(func() { run(nil, append(ctl, "delete_user", w.queue)...) })
	w.useQueueExample("celery")

	limited, producer := *w.amqp, amqpFile(t, "celery_recipe.py")
	limited.User = url.UserPassword(w.queue, "secret")
	env := []string{"PYTHONPATH=" + exampleFile(t, "queue") + ":" + filepath.Dir(producer) + ":" + os.Getenv("PYTHONPATH"), "PYTHONDONTWRITEBYTECODE=1", "WORKER_DATABASE=" + w.db, "WORKER_QUEUE=" + w.queue}
	const page = "https://example.com/a b?c=1"
	node := "celery@" + w.queue
	s := w.startWith("guarded", &output{}, []string{"exec", "--", python, "-m", "celery", "-A", "celery_recipe", "worker", "-c", "2", "-n", node},
		append(env, "FENCERIDER_AMQP_URL="+limited.String(), "FENCERIDER_AMQP_LOGIN=sidecar", "FENCERIDER_COUCH_LOGIN=sidecar")...)
	defer s.stop()
	run(append(env, "AMQP_URL="+w.amqp.String(), "COUCHDB_URL="+w.bare()), python, producer, page, node)
	eventually(t, "each of the six tasks has counted", func() bool {
		a, err := w.do(w.bare(), http.MethodGet, "/"+url.PathEscape(page), "")
		return err == nil && a.json()["count"] == 6.0 && stampToken(a) > 0
	})
}
