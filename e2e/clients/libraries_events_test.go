package clients

import (
	"bufio"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// followsEvents plays the event socket itself, for orders of events that a sidecar has only by chance.
func followsEvents(t *testing.T, library harness.Library) {
	t.Helper()
	x := newEventPlay(t, library)

	// Without a sidecar, a job names nothing. Without a socket, a job with a lease goes on.
	plain := x.run(harness.LibraryJob{})
	plain.Do("write a", "201")
	plain.End()
	assert.NotContains(t, x.worker.String(), cannotListen)
	late := x.run(harness.LibraryJob{Lease: "late"})

	// A reader that is refused, or gets nonsense, tries again and warns once.
	x.listen()
	x.connects("")
	x.connects("nonsense\n")
	x.connects(`{"event":"snap`)
	late.Do("check", "ok")
	late.CancelledBy(func() { x.connects(`{"event":"snapshot","lost_jobs":["late","buffered"]}` + "\n") })
	leasetest.Eventually(t, "the library warns", func() bool { return strings.Contains(x.worker.String(), cannotListen) })
	assert.Equal(t, 1, strings.Count(x.worker.String(), cannotListen))
	late.End()
	x.hears("ack", "late")

	// A job that was lost in the prefetch buffer does not begin.
	x.worker.Direct(harness.LibraryJob{Lease: "buffered"})
	x.hears("ack", "buffered")

	// Neither an overtaken event, nor a burst, nor a new connection, nor an acknowledgement cancels a job.
	healthy := x.run(harness.LibraryJob{Lease: "healthy"})
	x.survives(healthy)
	x.says("lease_acquired", "healthy")
	for n := range 12_000 {
		x.says("lease_lost", fmt.Sprint("burst", n))
	}
	x.says("of_a_later_version", "healthy")
	x.connects(`{"event":"snapshot","leases":[{"lease_id":"healthy"}]}` + "\n")
	x.says("lease_released", "healthy")
	x.connects(`{"event":"snapshot"}` + "\n")
	x.survives(healthy)
	healthy.End()

	// A lease that ends between two connections is lost.
	missed := x.run(harness.LibraryJob{Lease: "missed"})
	x.says("lease_acquired", "missed")
	x.says("lease_acquired", "prefetched")
	missed.CancelledBy(func() { x.connects(`{"event":"snapshot"}` + "\n") })

	// So is that of a job in the prefetch buffer.
	x.worker.Direct(harness.LibraryJob{Lease: "prefetched"})
	x.hears("ack", "prefetched")

	// The second run of an adopted lease has the same id.
	x.run(harness.LibraryJob{Lease: "adopted"}).CancelledBy(func() {
		fmt.Fprintln(x.conn, `{"event":"lease_released","job_lost":true,"lease":{"lease_id":"adopted"}}`)
	})
	again := x.run(harness.LibraryJob{Lease: "adopted"})
	x.survives(again)
	again.End()

	// An own lease that is not held goes on while it is being resumed.
	own := x.run(harness.LibraryJob{Own: "own"})
	x.hears("alive", "own")
	fmt.Fprintln(x.conn, `{"event":"refused","code":"lease_backend_unavailable","lease_id":"own"}`+"\n"+`{"event":"heartbeat"}`)
	x.hears("alive", "own")
	own.Do("check", "ok")
	own.CancelledBy(func() { fmt.Fprintln(x.conn, `{"event":"refused","code":"lease_lost","lease_id":"own"}`) })
}

// eventPlay is a worker of one process, whose event socket belongs to the test.
type eventPlay struct {
	t      *testing.T
	worker *harness.LibraryWorker
	path   string
	socket *net.UnixListener
	conn   net.Conn
	lines  *bufio.Scanner
}

func newEventPlay(t *testing.T, library harness.Library) *eventPlay {
	t.Helper()
	w := harness.NewWorld(t)
	w.WithLibraryJobs(harness.LibraryPolicy{}, nil)
	dir, err := os.MkdirTemp("", "fr") //nolint:usetesting // the path of a unix socket must be short
	require.NoError(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	x := &eventPlay{t: t, path: filepath.Join(dir, "events.sock")}
	x.worker = library.Start(w, "FENCERIDER_EVENTS_SOCKET="+x.path)
	return x
}

func (x *eventPlay) run(job harness.LibraryJob) *harness.Run { return x.worker.Direct(job)() }

func (x *eventPlay) listen() {
	var err error
	x.socket, err = net.ListenUnix("unix", &net.UnixAddr{Name: x.path})
	require.NoError(x.t, err)
	x.t.Cleanup(func() { _ = x.socket.Close() })
}

// connects ends the library's connection, and sends a text on its next one.
func (x *eventPlay) connects(text string) {
	x.t.Helper()
	if x.conn != nil {
		_ = x.conn.Close()
	}
	require.NoError(x.t, x.socket.SetDeadline(time.Now().Add(time.Minute)))
	conn, err := x.socket.Accept()
	require.NoError(x.t, err)
	x.t.Cleanup(func() { _ = conn.Close() })
	require.NoError(x.t, conn.SetDeadline(time.Now().Add(harness.Patience)))
	x.conn, x.lines = conn, bufio.NewScanner(conn)
	fmt.Fprint(conn, text)
}

func (x *eventPlay) says(event, lease string) {
	fmt.Fprintf(x.conn, `{"event":%q,"lease":{"lease_id":%q}}`+"\n", event, lease)
}

// hears checks the library's next line.
func (x *eventPlay) hears(field, lease string) {
	x.t.Helper()
	x.lines.Scan()
	require.JSONEq(x.t, fmt.Sprintf(`{%q:%q}`, field, lease), x.lines.Text())
}

// survives checks that no event so far has cancelled a run. The loss of another job shows that the library has read them all.
func (x *eventPlay) survives(r *harness.Run) {
	x.t.Helper()
	lease := leaseclient.NewID("lease")
	other := x.run(harness.LibraryJob{Lease: lease})
	other.CancelledBy(func() { x.says("lease_lost", lease) })
	other.End()
	x.hears("ack", lease)
	r.Do("check", "ok")
}
