package child

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestWaitForSidecarLogsCauseAndStopsOnSignal(t *testing.T) {
	t.Parallel()
	listen := func(t *testing.T, path string) *net.UnixListener {
		ln, err := net.ListenUnix("unix", &net.UnixAddr{Name: path})
		require.NoError(t, err)
		t.Cleanup(func() { _ = ln.Close() })
		return ln
	}
	for want, prepare := range map[string]func(t *testing.T, path string){
		"does not exist": func(*testing.T, string) {},
		"is not accepting connections": func(t *testing.T, path string) {
			ln := listen(t, path)
			ln.SetUnlinkOnClose(false)
			require.NoError(t, ln.Close())
		},
		fmt.Sprint("FENCERIDER_WORKER_UID=", os.Getuid()): func(t *testing.T, path string) {
			ln := listen(t, path)
			go func() {
				for conn, err := ln.Accept(); err == nil; conn, err = ln.Accept() {
					_ = conn.Close()
				}
			}()
		},
	} {
		t.Run(want, func(t *testing.T) {
			t.Parallel()
			dir, err := os.MkdirTemp("", "fr") //nolint:usetesting // the path of a socket is short
			require.NoError(t, err)
			t.Cleanup(func() { _ = os.RemoveAll(dir) })
			path := filepath.Join(dir, "events.sock")
			prepare(t, path)
			core, logs := observer.New(zap.WarnLevel)
			signals, ended := make(chan os.Signal, 1), make(chan error, 1)

			go func() {
				_, err := Run(t.Context(), Options{Args: []string{"true"}, EventsSocket: path, SeparateSidecar: true, Signals: signals, Logger: zap.New(core)})
				ended <- err
			}()
			leasetest.Eventually(t, "the wait is logged", func() bool { return logs.Len() > 0 })
			assert.Contains(t, logs.All()[0].Message, want)

			signals <- syscall.SIGTERM
			assert.ErrorIs(t, <-ended, context.Canceled)
		})
	}
}
