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

// Library is a test worker from e2e/testdata/libraries, copied to a temporary directory and
// installed there along with the Fencerider client library that it uses.
//
// By default, a job writes a document and publishes a message for its key. If the job has a
// "director" field, the test controls it instead: the worker connects to that TCP port, sends its
// process ID and fencing token, and executes these commands until the connection closes:
//
//	wait        reply "waiting", then "cancelled" once the library interrupts the job
//	check       reply "ok", or "cancelled" if the job has been interrupted
//	write KEY   write a document and publish a message, even if the job has been interrupted,
//	            and reply with the HTTP status of the write
//	send KEY Q  publish a message to the queue Q (Celery only)
//	leave       hand the remaining commands to a thread outside the job, and return from the
//	            task once its lease is lost (Celery only)
//	ack         acknowledge the job, but keep running
//	fail        report the error "out of stock: token=hunter2" and acknowledge the job (pika,
//	            Node and Go only)
//	close       close the job's channel, and reply "cancelled" once the library interrupts the job
//
// If WORKER_PLAIN is set, the worker neither sends lease IDs nor listens for lost leases. If
// WORKER_STAYS is set, the worker keeps running after SIGTERM, except that Celery still exits once
// its tasks have finished.
type Library struct {
	Name    string
	Command []string
	Env     []string
	dir     string
}

// Libraries lists the names that [InstallLibrary] accepts.
var Libraries = []string{"pika", "aio-pika", "Celery", "Node", "Go"}

// InstallLibrary installs the named client library the way a user would, along with its test
// worker. The library comes from this checkout, unless FENCERIDER_TEST_LIBRARIES points to a
// directory of release artifacts, as it does under `make release-check`.
func InstallLibrary(t testing.TB, name string) Library {
	t.Helper()
	return InstallLibraryWithWorkerFrom(t, name, ".")
}

// InstallLibraryWithWorkerFrom installs the current client library along with the test worker from
// the checkout at source, such as that of a past release.
func InstallLibraryWithWorkerFrom(t testing.TB, name, source string) Library {
	t.Helper()
	return installLibrary(t, name, source, ".")
}

// InstallLibraryFrom installs the client library from the checkout at source, along with the
// current test worker.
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
		// Reuse the checkout's go.mod and go.sum, so that all dependencies are already in the
		// module cache.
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

// LibraryPaths returns the environment variables that let the example workers import the Python and
// Node client libraries from this checkout. modules are extra directories for NODE_PATH.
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
