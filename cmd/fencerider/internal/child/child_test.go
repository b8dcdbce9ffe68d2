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

	"github.com/starintel/fencerider/proxy/api"
)

func TestSignalLetsTheWorkerFinish(t *testing.T) {
	// The job runs in a second process, and finishes with status 7 when the first process tells it to.
	const pool = `exec 3<>"$1/finish"; trap 'echo >&3; wait $!; exit $?' TERM; (echo >"$1/up"; read -r line <&3; exit 7) & wait`
	dir := t.TempDir()
	for _, name := range []string{"up", "finish"} {
		require.NoError(t, syscall.Mkfifo(filepath.Join(dir, name), 0o600))
	}
	signals := make(chan os.Signal, 1)
	o := Options{Args: []string{"sh", "-c", pool, "sh", dir}, Grace: time.Minute, Signals: signals, Logger: zap.NewNop()}
	held := api.Lease{LeaseID: "l", Token: 1}
	p, err := start(o, held)
	require.NoError(t, err)
	defer p.restore()
	_, err = os.ReadFile(filepath.Join(dir, "up"))
	assert.NoError(t, err)
	signals <- syscall.SIGTERM
	if status, err := p.watch(t.Context(), o, &stream{}, held); status != 7 || err != nil {
		t.Errorf("the job has not finished: status %d, error %v", status, err)
	}
}
