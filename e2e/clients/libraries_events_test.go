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

// checkFollowsEvents plays the event socket itself, for orders of events that a sidecar has only by chance.
func checkFollowsEvents(t *testing.T, library harness.Library) {
	t.Helper()
	x := newEventFixture(t, library)

	// Without a sidecar, a job names nothing. Without a socket, a job with a lease goes on.
	plain := x.run(harness.LibraryJob{})
	plain.Do("write a", "201")
	plain.End()
	assert.NotContains(t, x.worker.String(), cannotListen)
	late := x.run(harness.LibraryJob{Lease: "late"})

	// A reader that is refused, or gets nonsense, tries again and warns once.
	x.listen()
	x.reconnectAndSend("")
	x.reconnectAndSend("nonsense\n")
	x.reconnectAndSend(`{"event":"snap`)
	late.Do("check", "ok")
	late.RequireInterruptedBy(func() { x.reconnectAndSend(`{"event":"snapshot","lost_jobs":["late","buffered"]}` + "\n") })
	leasetest.Eventually(t, "the library warns", func() bool { return strings.Contains(x.worker.String(), cannotListen) })
	assert.Equal(t, 1, strings.Count(x.worker.String(), cannotListen))
	late.End()
	x.expectMessage("ack", "late")

	// A job that was lost in the prefetch buffer does not begin.
	x.worker.SendControlled(harness.LibraryJob{Lease: "buffered"})
	x.expectMessage("ack", "buffered")

	// Neither an overtaken event, nor a burst, nor a new connection, nor an acknowledgement cancels a job.
	healthy := x.run(harness.LibraryJob{Lease: "healthy"})
	x.requireStillRunning(healthy)
	x.sendEvent("lease_acquired", "healthy")
	for n := range 12_000 {
		x.sendEvent("lease_lost", fmt.Sprint("burst", n))
	}
	x.sendEvent("of_a_later_version", "healthy")
	x.reconnectAndSend(`{"event":"snapshot","leases":[{"lease_id":"healthy"}]}` + "\n")
	x.sendEvent("lease_released", "healthy")
	x.reconnectAndSend(`{"event":"snapshot"}` + "\n")
	x.requireStillRunning(healthy)
	healthy.End()

	// A lease that ends between two connections is lost.
	missed := x.run(harness.LibraryJob{Lease: "missed"})
	x.sendEvent("lease_acquired", "missed")
	x.sendEvent("lease_acquired", "prefetched")
	missed.RequireInterruptedBy(func() { x.reconnectAndSend(`{"event":"snapshot"}` + "\n") })

	// So is that of a job in the prefetch buffer.
	x.worker.SendControlled(harness.LibraryJob{Lease: "prefetched"})
	x.expectMessage("ack", "prefetched")

	// The retry of an adopted lease has the same id.
	x.run(harness.LibraryJob{Lease: "adopted"}).RequireInterruptedBy(func() {
		fmt.Fprintln(x.conn, `{"event":"lease_released","job_lost":true,"lease":{"lease_id":"adopted"}}`)
	})
	again := x.run(harness.LibraryJob{Lease: "adopted"})
	x.requireStillRunning(again)
	again.End()

	// An own lease that is not held goes on while it is being resumed.
	own := x.run(harness.LibraryJob{Own: "own"})
	x.expectMessage("alive", "own")
	fmt.Fprintln(x.conn, `{"event":"refused","code":"lease_backend_unavailable","lease_id":"own"}`+"\n"+`{"event":"heartbeat"}`)
	x.expectMessage("alive", "own")
	own.Do("check", "ok")
	own.RequireInterruptedBy(func() { fmt.Fprintln(x.conn, `{"event":"refused","code":"lease_lost","lease_id":"own"}`) })

	// A job is announced when it begins, and again with its report. One that never begins is only reported.
	x.run(harness.LibraryJob{Lease: "signal"}).RequireInterruptedBy(func() {
		x.reconnectAndSend(`{"event":"snapshot","takes_interrupts":true,"lost_jobs":["signal","unstarted"]}` + "\n")
	})
	x.worker.SendControlled(harness.LibraryJob{Lease: "unstarted"})
	x.expectMessage("ack", "unstarted")
	announced := x.run(harness.LibraryJob{Lease: "announced"})
	x.expectMessage("interrupts", "announced")
	announced.RequireInterruptedBy(func() { x.sendEvent("lease_lost", "announced") })
	announced.End()
	x.expectMessage("interrupts", "announced")
	x.expectMessage("ack", "announced")
}

// eventFixture is a worker of one process, whose event socket belongs to the test.
type eventFixture struct {
	t      *testing.T
	worker *harness.LibraryWorker
	path   string
	socket *net.UnixListener
	conn   net.Conn
	lines  *bufio.Scanner
}

func newEventFixture(t *testing.T, library harness.Library) *eventFixture {
	t.Helper()
	w := harness.NewWorld(t)
	w.WithLibraryJobs(harness.LibraryPolicy{}, nil)
	dir, err := os.MkdirTemp("", "fr") //nolint:usetesting // the path of a unix socket must be short
	require.NoError(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	x := &eventFixture{t: t, path: filepath.Join(dir, "events.sock")}
	x.worker = library.Start(w, "FENCERIDER_EVENTS_SOCKET="+x.path)
	return x
}

func (x *eventFixture) run(job harness.LibraryJob) *harness.Attempt {
	return x.worker.SendControlled(job)()
}

func (x *eventFixture) listen() {
	var err error
	x.socket, err = net.ListenUnix("unix", &net.UnixAddr{Name: x.path})
	require.NoError(x.t, err)
	x.t.Cleanup(func() { _ = x.socket.Close() })
}

// reconnectAndSend ends the library's connection, and sends a text on its next one.
func (x *eventFixture) reconnectAndSend(text string) {
	x.t.Helper()
	if x.conn != nil {
		_ = x.conn.Close()
	}
	require.NoError(x.t, x.socket.SetDeadline(time.Now().Add(time.Minute)))
	conn, err := x.socket.Accept()
	require.NoError(x.t, err)
	x.t.Cleanup(func() { _ = conn.Close() })
	require.NoError(x.t, conn.SetDeadline(time.Now().Add(harness.FaultTimeout)))
	x.conn, x.lines = conn, bufio.NewScanner(conn)
	fmt.Fprint(conn, text)
}

func (x *eventFixture) sendEvent(event, lease string) {
	fmt.Fprintf(x.conn, `{"event":%q,"lease":{"lease_id":%q}}`+"\n", event, lease)
}

// expectMessage checks the library's next line.
func (x *eventFixture) expectMessage(field, lease string) {
	x.t.Helper()
	x.lines.Scan()
	require.JSONEq(x.t, fmt.Sprintf(`{%q:%q}`, field, lease), x.lines.Text())
}

// requireStillRunning checks that no event so far has cancelled a run. The loss of another job shows that the library has read them all.
func (x *eventFixture) requireStillRunning(r *harness.Attempt) {
	x.t.Helper()
	lease := leaseclient.NewID("lease")
	other := x.run(harness.LibraryJob{Lease: lease})
	other.RequireInterruptedBy(func() { x.sendEvent("lease_lost", lease) })
	other.End()
	x.expectMessage("ack", lease)
	r.Do("check", "ok")
}
