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

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// terminal runs commands as the manual prints them, with this test's servers and names in place of those in the text. Its
// directory has the binary and the examples.
type terminal struct {
	*harness.World
	dir   string
	env   []string
	names *strings.Replacer
}

func newTerminal(t *testing.T) *terminal {
	t.Helper()
	return newTerminalOf(t, harness.NewWorld(t), harness.Binary(t, "guarded"), ".")
}

// worldWithoutDatabase is for a page that creates its database. That gets a new name: for a moment after a
// deletion, CouchDB can refuse to create a database of the same name.
func worldWithoutDatabase(t *testing.T) *harness.World {
	t.Helper()
	w := harness.NewWorld(t)
	w.Direct(http.MethodDelete, "", "", http.StatusOK)
	w.DB += "-new"
	return w
}

// newTerminalOf takes the examples from a folder of installed files.
func newTerminalOf(t *testing.T, w *harness.World, binary, files string) *terminal {
	t.Helper()
	x := &terminal{World: w}
	var err error
	// The path of a unix socket must be short.
	if x.dir, err = os.MkdirTemp("", "fr"); err != nil { //nolint:usetesting // said above
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(x.dir) })
	harness.MustRun(t, exec.Command("sh", "-ec", `mkdir $1/bin $1/deploy; ln -s "$2" $1/bin/fencerider; cp -r "$3/deploy/examples" $1/deploy; chmod -R u+w $1/deploy
		ln -s "$(realpath "$3/leaseclient")" $1/leaseclient`, "sh", x.dir, binary, files))
	couch, amqp := strings.TrimSuffix(x.Couch.String(), "/"), strings.TrimSuffix(x.AMQP.String(), "/")
	x.names = strings.NewReplacer(
		"make build && ", "",
		"http://admin:secret@localhost:5984", couch, "amqp://guest:guest@localhost:5672", amqp,
		"URL/results", "URL/"+x.DB, "database: results", "database: "+x.DB, "queue: jobs", "queue: "+x.Queue, "-q jobs", "-q "+x.Queue, "-r jobs", "-r "+x.Queue,
	)
	for _, policy := range []string{"deploy/examples/queue/policy.yaml", "deploy/examples/orders/policy.yaml"} {
		x.write(policy, x.read(files+"/"+policy))
	}
	x.env = append(os.Environ(),
		"PATH="+x.dir+"/bin:/usr/bin:"+os.Getenv("PATH"), "XDG_STATE_HOME="+x.dir, "FENCERIDER_NAMESPACE="+x.Namespace+"-manual",
		"COUCHDB_URL=", "AMQP_URL=", "CELERY_BROKER_URL=", "WORKER_DATABASE="+x.DB, "WORKER_QUEUE="+x.Queue, "PYTHONDONTWRITEBYTECODE=1",
		"GOFLAGS="+os.Getenv("GOFLAGS")+" -race=false", // the race detector needs cgo, which a static build lacks
	)
	return x
}

// read returns a file of the checkout.
func (x *terminal) read(path string) string {
	x.T.Helper()
	b, err := os.ReadFile(path)
	require.NoError(x.T, err)
	return string(b)
}

// write creates a file in the terminal's directory.
func (x *terminal) write(name, text string) {
	x.T.Helper()
	harness.MustWrite(x.T, filepath.Join(x.dir, name), x.names.Replace(text))
}

// codeBlocks returns the indented blocks below a heading of a page, up to the next heading.
func (x *terminal) codeBlocks(page, heading string) []string {
	x.T.Helper()
	_, text, _ := strings.Cut(x.read(page), "## "+heading+"\n")
	text, _, _ = strings.Cut(text, "\n##")
	blocks := regexp.MustCompile(`(?m)(^    .*\n)+`).FindAllString(text, -1)
	if len(blocks) == 0 {
		x.T.Fatalf("%s shows no commands below %q", page, heading)
	}
	return blocks
}

// fencedBlock returns the first fenced block of the given language between a heading of a page and
// the next heading. It fails the test if there is no such block.
func fencedBlock(t testing.TB, page, heading, language string) string {
	t.Helper()
	text, err := os.ReadFile(page)
	require.NoError(t, err)
	_, section, _ := strings.Cut(string(text), "## "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n##")
	_, block, _ := strings.Cut(section, "```"+language+"\n")
	block, _, _ = strings.Cut(block, "```")
	require.NotEmpty(t, block, "%s has no %s block below %q", page, language, heading)
	return block
}

// addresses returns the first lines of the quick start, which name the binary and the servers.
func (x *terminal) addresses() string { return x.codeBlocks("README.md", "Quick start")[0] }

// production writes an env file for this test's servers, and returns the command that creates the namespace.
func (x *terminal) production() string {
	x.write("fencerider.env", strings.Join([]string{
		"FENCERIDER_VALKEY_URL=" + x.Valkey.String(),
		"FENCERIDER_COUCHDB_URL=" + x.Couch.String(),
		"FENCERIDER_AMQP_URL=" + x.AMQP.String(),
		"FENCERIDER_COUCH_LOGIN=sidecar",
		"FENCERIDER_AMQP_LOGIN=sidecar",
		"FENCERIDER_SOCKET_DIR=" + filepath.Join(x.dir, "run"),
		"FENCERIDER_COUCH_LISTEN=" + harness.FreeAddr(x.T),
		"FENCERIDER_AMQP_LISTEN=" + harness.FreeAddr(x.T),
		"FENCERIDER_ADMIN_LISTEN=" + harness.FreeAddr(x.T),
	}, "\n"))
	return "fencerider init --env-file fencerider.env\n"
}

// send puts a job into the queue.
func (x *terminal) send(body string) {
	x.T.Helper()
	require.NoError(x.T, x.Channel.PublishWithContext(x.T.Context(), "", x.Queue, false, false, amqp091.Publishing{Body: []byte(body)}))
}

// checkStamped waits until a document has a stamp and a text.
func (x *terminal) checkStamped(document, text string) {
	x.T.Helper()
	leasetest.Eventually(x.T, document+" is written as the manual says", func() bool {
		a, err := x.Do(x.CouchURLWithoutAuth(), http.MethodGet, "/"+document, "")
		return err == nil && a.Code == http.StatusOK && harness.StampToken(a) > 0 && strings.Contains(a.Body, text)
	})
}

// script is a shell that runs.
type script struct {
	t     testing.TB
	cmd   *exec.Cmd
	out   *harness.Output
	ended chan int
}

// start runs commands until they end, or until the end of the test.
func (x *terminal) start(commands string) *script {
	x.T.Helper()
	s := &script{t: x.T, cmd: exec.Command("bash", "-ec", x.names.Replace(commands)), out: &harness.Output{}, ended: make(chan int, 1)}
	s.cmd.Dir, s.cmd.Env, s.cmd.Stdout, s.cmd.Stderr = x.dir, x.env, s.out, s.out
	s.cmd.SysProcAttr, s.cmd.WaitDelay = &syscall.SysProcAttr{Setpgid: true}, 30*time.Second
	require.NoError(x.T, s.cmd.Start())
	go func() {
		defer close(s.ended)
		_ = s.cmd.Wait()
		s.ended <- s.cmd.ProcessState.ExitCode()
	}()
	x.T.Cleanup(func() {
		if s.stop(); x.T.Failed() {
			x.T.Logf("%s\n%s", commands, s.out)
		}
	})
	return s
}

// stop ends the commands and waits for them.
func (s *script) stop() {
	select {
	case <-s.ended:
	default:
		_ = syscall.Kill(-s.cmd.Process.Pid, syscall.SIGTERM)
		<-s.ended
	}
}

func (s *script) waitForOutput(texts ...string) {
	s.t.Helper()
	for _, text := range texts {
		leasetest.Eventually(s.t, "the output has "+text, func() bool { return strings.Contains(s.out.String(), text) })
	}
}

func (s *script) expectExit(want int, texts ...string) {
	s.t.Helper()
	if got := harness.Receive(s.t, "the commands end", s.ended); got != want {
		s.t.Fatalf("the exit code is %d, want %d", got, want)
	}
	s.waitForOutput(texts...)
}
