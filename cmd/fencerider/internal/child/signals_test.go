//go:build linux && !portable

package child

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/proxy/api"
)

// poolWorker is a pool in the manner of Celery. At SIGTERM its first process lets the forked one finish, and notes how that one has ended.
const poolWorker = `
import os, signal, sys
folder, wanted = sys.argv[1], {signal.SIGTERM, signal.SIGUSR1}
finish, finishing = os.pipe()
job = os.fork()
if job == 0:
    os.read(finish, 1)
    os._exit(0)
signal.signal(signal.SIGUSR1, lambda *_: None)
signal.signal(signal.SIGTERM, lambda *_: None)
signal.pthread_sigmask(signal.SIG_BLOCK, wanted)
open(folder + '/up', 'w').close()
heard = signal.Signals(signal.sigwait(wanted)).name
os.write(finishing, b'x')
with open(folder + '/result', 'w') as f:
    f.write(f'{heard}, job {os.waitpid(job, 0)[1]}')
`

func TestSignalReachesTheWorkerBehindAWrapperAndSparesItsPool(t *testing.T) {
	leasetest.RequireTool(t, "python3", "--version")
	const worker = `python3 -c "$WORKER" "$FOLDER"`
	const wrapper = `import os, subprocess; subprocess.run(["python3", "-c", os.environ["WORKER"], os.environ["FOLDER"]])`
	for name, c := range map[string]struct {
		args   []string
		signal syscall.Signal
		want   string
	}{
		"no wrapper":              {[]string{"sh", "-c", "exec " + worker}, syscall.SIGTERM, "SIGTERM"},
		"script with a trap":      {[]string{"sh", "-c", "trap : TERM; " + worker + "; true"}, syscall.SIGTERM, "SIGTERM"},
		"script without a trap":   {[]string{"sh", "-c", worker + "; true"}, syscall.SIGTERM, "SIGTERM"},
		"script that waits":       {[]string{"bash", "-c", "trap wait TERM; " + worker + " & wait"}, syscall.SIGTERM, "SIGTERM"},
		"script in a script":      {[]string{"bash", "-c", "trap : TERM; sh -c '" + worker + "; true'; true"}, syscall.SIGTERM, "SIGTERM"},
		"subshell and pipe":       {[]string{"bash", "-c", "trap : TERM; (" + worker + "; true) | cat"}, syscall.SIGTERM, "SIGTERM"},
		"program that ends":       {[]string{"python3", "-c", wrapper}, syscall.SIGTERM, "SIGTERM"},
		"script and other signal": {[]string{"sh", "-c", "trap : USR1; " + worker + "; true"}, syscall.SIGUSR1, "SIGUSR1"},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			require.NoError(t, syscall.Mkfifo(filepath.Join(dir, "up"), 0o600))
			signals := make(chan os.Signal, 1)
			o := Options{
				Args: c.args, Env: append(os.Environ(), "WORKER="+poolWorker, "FOLDER="+dir),
				Grace: time.Minute, Signals: signals, Logger: zap.NewNop(),
			}
			held := api.Lease{LeaseID: "l", Token: 1}
			p, err := start(o, held)
			require.NoError(t, err)
			defer p.reclaimTerminal()
			_, err = os.ReadFile(filepath.Join(dir, "up"))
			assert.NoError(t, err)
			signals <- c.signal
			_, err = p.watch(t.Context(), o, &stream{}, held)
			assert.NoError(t, err)
			if result, _ := os.ReadFile(filepath.Join(dir, "result")); string(result) != c.want+", job 0" {
				t.Errorf("the worker should hear %s and its job should finish, but it has noted %q", c.want, result)
			}
		})
	}
}
