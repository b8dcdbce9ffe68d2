package manual

import (
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/starintel/fencerider/e2e/harness"
)

// manualExample runs commands of the manual as they are printed, with this test's servers and
// names in place of those in the text.
type manualExample struct {
	*harness.World
	dir   string
	env   []string
	names *strings.Replacer
}

// newManualExample prepares the names, and the settings of the README's quick start.
func newManualExample(t *testing.T) *manualExample {
	t.Helper()
	x := &manualExample{World: harness.NewWorld(t)}
	var err error
	// The path of a unix socket must be short.
	if x.dir, err = os.MkdirTemp("", "fr"); err != nil { //nolint:usetesting // said above
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(x.dir) })
	if err := os.Symlink(harness.Built(t, "guarded"), filepath.Join(x.dir, "fencerider")); err != nil {
		t.Fatal(err)
	}
	couch, amqp, listener := strings.TrimSuffix(x.Couch.String(), "/"), x.AMQP.String(), harness.FreeAddr(t)
	x.names = strings.NewReplacer(
		"make build && ", "", "$PWD/bin", x.dir, "/tmp/fencerider", filepath.Join(x.dir, "s"),
		"valkey://127.0.0.1:6379", x.Valkey.String(), "127.0.0.1:5984", listener,
		"http://fencerider:secret@couchdb.internal:5984", couch, "http://admin:secret@couchdb.internal:5984/results", couch+"/"+x.DB+"-2",
		"amqp://fencerider:secret@rabbit.internal:5672/", amqp, "amqp://admin:secret@rabbit.internal:5672", strings.TrimSuffix(amqp, "/"),
		"}results/", "}"+x.DB+"/", "-q jobs", "-q "+x.Queue, "-r jobs", "-r "+x.Queue,
		"deploy/examples/queue/policy.yaml", filepath.Join(x.dir, "policy.yaml"), "=policy.yaml", "="+filepath.Join(x.dir, "policy.yaml"),
	)
	x.env = append(os.Environ(),
		"PATH=/usr/bin:"+os.Getenv("PATH"), "FENCERIDER_NAMESPACE="+x.Namespace+"-manual", "FENCERIDER_COUCH_LISTEN="+listener, "FENCERIDER_AMQP_LISTEN="+harness.FreeAddr(t),
		"FENCERIDER_ADMIN_LISTEN="+harness.FreeAddr(t), "WORKER_DATABASE="+x.DB, "WORKER_QUEUE="+x.Queue, "PYTHONDONTWRITEBYTECODE=1",
	)
	return x
}

// shown returns the indented lines below a heading of a page, up to the next heading.
func (x *manualExample) shown(page, heading string) string {
	x.T.Helper()
	b, err := os.ReadFile(page)
	if err != nil {
		x.T.Fatal(err)
	}
	_, text, ok := strings.Cut(string(b), "\n## "+heading+"\n")
	text, _, _ = strings.Cut(text, "\n## ")
	lines := regexp.MustCompile(`(?m)^    .*$`).FindAllString(text, -1)
	if !ok || len(lines) == 0 {
		x.T.Fatalf("%s shows no commands below %q", page, heading)
	}
	return strings.Join(lines, "\n") + "\n"
}

// settings returns the quick start without its last command, which runs a worker.
func (x *manualExample) settings() string {
	x.T.Helper()
	before, _, ok := strings.Cut(x.shown("README.md", "Quick start"), "    fencerider exec")
	if !ok {
		x.T.Fatal("the quick start runs no worker")
	}
	return before
}

// run runs commands until the document has the wanted members, and ends what they have
// started.
func (x *manualExample) run(script, document string, want map[string]any) {
	x.T.Helper()
	out := &harness.Output{}
	cmd := exec.Command("bash", "-ec", x.names.Replace(script))
	cmd.Env, cmd.Stdout, cmd.Stderr = x.env, out, out
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.WaitDelay = 20 * time.Second
	if err := cmd.Start(); err != nil {
		x.T.Fatal(err)
	}
	defer func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM)
		_ = cmd.Wait()
		if x.T.Failed() {
			x.T.Logf("%s\n%s", script, out)
		}
	}()
	harness.Eventually(x.T, document+" is written as the manual says", func() bool {
		a, err := x.Do(x.Bare(), http.MethodGet, "/"+document, "")
		if err != nil || a.Code != http.StatusOK || harness.StampToken(a) == 0 {
			return false
		}
		doc := a.JSON()
		for name, value := range want {
			if doc[name] != value {
				return false
			}
		}
		return true
	})
}

func TestQuickStartRunsAsPrinted(t *testing.T) {
	t.Parallel()
	x := newManualExample(t)
	x.run(x.shown("README.md", "Quick start"), "page-1", nil)
}

func TestPageOfQueueWorkersRunsAsPrinted(t *testing.T) {
	t.Parallel()
	x := newManualExample(t)
	b, err := os.ReadFile(harness.ExampleFile(t, "queue/policy.yaml"))
	if err != nil {
		t.Fatal(err)
	}
	harness.MustWrite(t, filepath.Join(x.dir, "policy.yaml"), strings.NewReplacer("database: results", "database: "+x.DB, "queue: jobs", "queue: "+x.Queue).Replace(string(b)))
	t.Cleanup(func() { x.Direct(http.MethodDelete, "-2", "", http.StatusOK) })
	commands, _, _ := strings.Cut(x.shown("docs/queue-workers.md", "Try it"), "    cd ") // Celery has a test of its own
	x.run(x.settings()+"unset ${!FENCERIDER_LEASE_@}\n"+commands, "target-1", map[string]any{"count": 1.0})
}

func TestPageOfOwnLeasesRunsAsPrinted(t *testing.T) {
	t.Parallel()
	x := newManualExample(t)
	commands, _, _ := strings.Cut(x.shown("docs/own-leases.md", "Try it"), "    s=")
	x.run(x.settings()+commands+"wait\n", "page-4", map[string]any{"count": 1.0})
}

func TestPageOfUnchangedWorkersRunsAsPrinted(t *testing.T) {
	t.Parallel()
	x := newManualExample(t)
	policy, commands, ok := strings.Cut(x.shown("docs/unchanged-workers.md", "Leases that come with a write"), "    export")
	if !ok {
		t.Fatal("the page sets no policy file")
	}
	policy = strings.ReplaceAll(regexp.MustCompile(`(?m)^    `).ReplaceAllString(policy, ""), "database: results", "database: "+x.DB)
	harness.MustWrite(t, filepath.Join(x.dir, "policy.yaml"), policy)
	x.run(x.settings()+"    export"+commands, "page-2", map[string]any{"target_id": "target-1"})
}
