package harness

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// Library is a worker of e2e/testdata/libraries, in a folder outside the checkout where its library is installed.
//
// A job without a director writes a document and a message for its target. A job with a director connects to that port, sends
// its process id and fencing token, and answers these commands until the connection ends:
//
//	wait          says "waiting", and "cancelled" when the library cancels the job
//	check         says "ok" or "cancelled"
//	write TARGET  sends a document and a message, even if the job is cancelled, and says the document's status
//	send TARGET Q sends only a message, to the queue Q; only Celery knows this command
//	leave         leaves the further commands to a thread without the job, and ends at the loss; only Celery
//	ack           acknowledges the job, and goes on
//	fail          ends with the error "out of stock: token=hunter2", and acknowledges; only pika, Node and Go
//	close         closes the job's channel, and says "cancelled" when the library cancels the job
//
// With WORKER_PLAIN, the worker neither names leases nor listens. With WORKER_STAYS, it works on after SIGTERM; Celery ends after its tasks.
type Library struct {
	Name    string
	Command []string
	Env     []string
	dir     string
}

// Libraries has the names for [InstallLibrary].
var Libraries = []string{"pika", "aio-pika", "Celery", "Node", "Go"}

// InstallLibrary installs a library as its users do. `make release-check` names a folder of released files in
// FENCERIDER_TEST_LIBRARIES, which then take the place of the checkout.
func InstallLibrary(t testing.TB, name string) Library {
	t.Helper()
	return InstallLibraryWithWorkerFrom(t, name, ".")
}

// InstallLibraryWithWorkerFrom installs the present library for the worker of another checkout, such as that of a release.
func InstallLibraryWithWorkerFrom(t testing.TB, name, source string) Library {
	t.Helper()
	return installLibrary(t, name, source, ".")
}

// InstallLibraryFrom installs the library of another checkout for the present worker.
func InstallLibraryFrom(t testing.TB, name, source string) Library {
	t.Helper()
	return installLibrary(t, name, ".", source)
}

func installLibrary(t testing.TB, name, workerSource, librarySource string) Library {
	t.Helper()
	SkipUnlessPrepared(t, "libraries that it installs")
	root, err := filepath.Abs(librarySource)
	require.NoError(t, err)
	l := Library{Name: name, dir: t.TempDir()}
	require.NoError(t, os.CopyFS(l.dir, os.DirFS(filepath.Join(workerSource, "e2e/testdata/libraries"))))

	const pip = Python + " -m pip install --no-index --no-cache-dir --target . "
	const npm = "echo {} >package.json; npm install --offline --no-audit --no-fund "
	script := pip + `"$ROOT/leaseclient/python"`
	switch name {
	case "pika":
		l.Command = []string{Python, "pika_worker.py"}
	case "aio-pika":
		l.Command = []string{Python, "aio_worker.py"}
	case "Celery":
		l.Command = strings.Fields(Python + " -m celery -A celery_worker worker -c 3 --without-mingle --without-gossip --without-heartbeat")
		script = `git init -q origin; mkdir origin/leaseclient; cp -r "$ROOT/leaseclient/python" origin/leaseclient; git -C origin add .
			git -C origin -c user.name=test -c user.email=test@example.com -c commit.gpgsign=false commit -qm library
			` + pip + `"git+file://$PWD/origin#subdirectory=leaseclient/python"`
	case "Node":
		l.Command = []string{"node", "worker.js"}
		l.Env = []string{"NODE_PATH=" + filepath.Join(NpmInstall(t, "e2e/testdata/clients"), "node_modules")}
		script = npm + `"./$(npm pack --silent "$ROOT/leaseclient/node")"`
	case "Go":
		l.Command = []string{"./worker"}
		// The versions of the other modules are the checkout's, so they are in Go's cache.
		script = `cp "$ROOT"/go.mod "$ROOT"/go.sum .; go mod edit -module worker -require "$MODULE@v0.0.0" -replace "$MODULE=$ROOT"
			go build -buildvcs=false -ldflags='-s -w' -o worker .`
	}
	if os.Getenv("FENCERIDER_TEST_LIBRARIES") != "" {
		script = `from=$FENCERIDER_TEST_LIBRARIES; cp "$from/worker" .; ` + pip + `"$from"/*.whl; ` + npm + `"$from"/*-node.tgz`
	}
	if l.Command[0] == Python {
		leasetest.RequireTool(t, Python, "-c", "import aio_pika, celery, pika, pip")
	}
	install := exec.Command("sh", "-ec", script)
	install.Dir = l.dir
	install.Env = append(os.Environ(), "ROOT="+root, "MODULE="+strings.TrimSuffix(Module, "/"), "PYTHONDONTWRITEBYTECODE=1")
	MustRun(t, install)
	return l
}

// LibraryPaths returns the variables with which the examples find the libraries of the checkout. Node also looks into modules.
func LibraryPaths(t testing.TB, modules ...string) []string {
	t.Helper()
	libraries, err := filepath.Abs("leaseclient")
	require.NoError(t, err)
	linked := t.TempDir()
	require.NoError(t, os.Symlink(filepath.Join(libraries, "node"), filepath.Join(linked, "fencerider")))
	return []string{
		"PYTHONPATH=" + filepath.Join(libraries, "python") + ":" + os.Getenv("PYTHONPATH"), "PYTHONDONTWRITEBYTECODE=1",
		"NODE_PATH=" + strings.Join(append(modules, linked), ":"),
	}
}
