package valkeystore

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// TestFullDiskDoesNotEndTheProcess: a server that cannot write to its disk refuses even a PING,
// and the client library ends the process when it meets that while it unsubscribes.
func TestFullDiskDoesNotEndTheProcess(t *testing.T) {
	t.Parallel()
	for name, start := range map[string]func(t *testing.T, args ...string) (n *server, url string){
		"one server": func(t *testing.T, args ...string) (*server, string) { n := startServer(t, args...); return n, n.url() },
		"a cluster":  startCluster,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n, url := start(t, "--save", "3600 1")
			s := openStore(t, url, withRegistry(t))
			initStore(t, s, 1)
			f := &fixture{Store: s}
			l := f.acquire(t, testIdentity("a"), "one").Lease
			// The library reads a connection in the background from the first call on that can be
			// cancelled and has no end; also now and then when one of its own pings meets a call.
			client, err := s.connect(t.Context())
			require.NoError(t, err)
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			read := call{op: "read", script: scripts.marker, durable: true}
			_, err = s.exec(ctx, read, client, []string{s.keys.marker(0)}, []string{"any", "0", "0"})
			require.NoError(t, err)

			watching, leave := context.WithCancel(t.Context())
			stands, left := make(chan struct{}, 1), make(chan struct{})
			go func() {
				defer close(left)
				_ = s.Watch(watching, func(leaseclient.Notice) { stands <- struct{}{} })
			}()
			<-stands

			// A snapshot that cannot take its place counts as a full disk.
			require.NoError(t, os.Mkdir(filepath.Join(n.dir, "dump.rdb"), 0o700))
			n.do(t, "BGSAVE")
			leasetest.Eventually(t, "the server refuses a PING", func() bool {
				err := n.ask(t.Context(), "PING").Error()
				return err != nil && strings.HasPrefix(err.Error(), "MISCONF")
			})
			leave()
			<-left
			for range 3 {
				_, err := s.Acquire(t.Context(), acquireRequest(testIdentity("b"), "two"))
				wantCode(t, err, leaseclient.CodeUnavailable)
				// This one only reads, and is answered.
				_, err = s.exec(t.Context(), read, client, []string{s.keys.marker(0)}, []string{"any", "0", "0"})
				require.NoError(t, err)
			}

			require.NoError(t, os.Remove(filepath.Join(n.dir, "dump.rdb")))
			n.do(t, "BGSAVE")
			leasetest.Eventually(t, "it grants again", func() error {
				_, err := s.Acquire(t.Context(), acquireRequest(testIdentity("b"), "two"))
				return err
			})
			f.release(t, l)
		})
	}
}

func TestUnixSocketServesEveryOperation(t *testing.T) {
	t.Parallel()
	socket := filepath.Join(t.TempDir(), "s")
	startServer(t, "--unixsocket", socket)
	s := openStore(t, "unix://"+socket)
	initStore(t, s, 4)
	everyOperation(t, s, testIdentity("a"), 4)
}
