package leases

import (
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/starintel/fencerider/fence/state"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestShutdownSurvivesAStalledStateFile(t *testing.T) {
	file, err := state.Open(filepath.Join(t.TempDir(), "state"), "n")
	require.NoError(t, err)
	defer file.Close()
	core, logs := observer.New(zap.WarnLevel)
	m := NewManager(Options{State: file, Audit: struct{ Auditor }{}, Clock: leaseclient.SystemClock(), Logger: zap.New(core)})
	defer m.Wait()
	m.saving.Lock() // as a write that does not return
	defer m.saving.Unlock()

	var returned atomic.Bool
	m.group.Go(func() {
		m.ReleaseAll(t.Context())
		returned.Store(true)
	})

	leasetest.Eventually(t, "the release returns", returned.Load)
	require.Equal(t, 1, logs.FilterMessageSnippet("state file").Len())
}
