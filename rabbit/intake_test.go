package rabbit

import (
	"crypto/tls"
	"crypto/x509"
	"net"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence/workers"
	"github.com/starintel/fencerider/rabbit/settle"
	"github.com/starintel/fencerider/rabbit/wire"
)

// TestIntakeKeepsATLSConnectionWhole: marks interrupt the reader, also inside a record.
func TestIntakeKeepsATLSConnectionWhole(t *testing.T) {
	t.Parallel()
	s, out := newResultSetup(t, slowly)
	web := httptest.NewTLSServer(nil) // for its certificate
	web.Close()
	ln, err := tls.Listen("tcp", "127.0.0.1:0", web.TLS)
	must(t, err)
	served := make(chan error, 1)
	go func() { served <- s.server.Serve(t.Context(), ln) }()
	t.Cleanup(func() { must(t, <-served) })
	via, roots := *brokerURL(t), x509.NewCertPool()
	via.Scheme, via.Host = "amqps", ln.Addr().String()
	roots.AddCert(web.Certificate())
	conn, err := amqp091.DialTLS(via.String(), &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12})
	must(t, err)
	on, err := conn.Channel()
	must(t, err)
	s.jobs("x", "y", "z")
	_, msgs := s.consumer(1, false)
	for _, body := range []string{"0", "1", "2"} {
		finishes(t, gets(t, msgs, body), on, out, 10, 100_000)
	}
	s.arrive(out, 30)
	must(t, conn.Close())
}

// lateSocket times out just after its deadline, as a socket does in real time.
type lateSocket struct{ net.Conn }

func (s lateSocket) SetReadDeadline(t time.Time) error {
	if !t.IsZero() {
		t = t.Add(1)
	}
	return s.Conn.SetReadDeadline(t)
}

// reading runs a test in virtual time. The worker writes to the socket, and a reader takes every byte from the intake.
// between says whether the reader is between two messages.
func reading(t *testing.T, between bool, test func(t *testing.T, in *intake, worker net.Conn)) {
	synctest.Test(t, func(t *testing.T) {
		near, far := net.Pipe()
		defer func() { _ = far.Close() }()
		in := &intake{conn: lateSocket{near}, onBytes: func(int, int) {}, received: received}
		in.setReading(nil, true)
		go func() {
			defer in.setReading(nil, false)
			buffer := make([]byte, 1<<20)
			for err := error(nil); err == nil; {
				in.betweenMessages = between
				_, err = in.Read(buffer)
			}
		}()
		synctest.Wait()
		test(t, in, far)
	})
}

// passesAfter returns how long a barrier takes to pass, up to an hour.
func passesAfter(m *barrier) time.Duration {
	start := time.Now()
	select {
	case <-m.passed:
	case <-time.After(time.Hour):
	}
	return time.Since(start).Round(time.Millisecond)
}

func TestBarrierWaitsForThePublishesThatWereRead(t *testing.T) {
	t.Parallel()
	reading(t, true, func(t *testing.T, in *intake, worker net.Conn) {
		assert.Zero(t, passesAfter(in.addBarrier(nil)), "on an idle connection")
		assert.Nil(t, in.addBarrier(&workers.Worker{}), "the barrier of another worker")
		publish, commit := []command{{publish: &settle.Message{}}}, []command{{method: wire.TxCommit}, {method: wire.BasicQos}}
		in.count(publish, nil)
		in.count(commit, nil)
		m := in.addBarrier(nil)
		synctest.Wait()
		in.count(publish, publish)
		assert.Equal(t, time.Hour, passesAfter(m), "while the commit is not decided")
		decided, awaited := in.progress()
		assert.True(t, decided == 1 && awaited, "%d are decided, and a barrier waits: %v", decided, awaited)
		in.count(nil, commit)
		assert.Zero(t, passesAfter(m), "while only a later publish is not decided")
		_, awaited = in.progress()
		assert.False(t, awaited, "a barrier waits")

		_, err := worker.Write([]byte{0})
		assert.NoError(t, err, "the reader goes on")
		must(t, worker.Close())
		synctest.Wait()
		in.count(nil, publish)
		assert.Zero(t, passesAfter(in.addBarrier(nil)), "after the reader has exited")
	})
}

func TestBarrierWaitsHalfASecondForTheRestOfAMessage(t *testing.T) {
	t.Parallel()
	reading(t, false, func(t *testing.T, in *intake, _ net.Conn) {
		assert.Equal(t, 500*time.Millisecond, passesAfter(in.addBarrier(nil)))
	})
}

func TestQuietBarrierWaitsLongerOnceAMessageFollows(t *testing.T) {
	t.Parallel()
	const ms = time.Millisecond
	for name, c := range map[string]struct {
		// pauses has the worker's pause before each message.
		pauses []time.Duration
		passes time.Duration
	}{
		"no message":             {nil, 5 * ms},
		"a message in time":      {[]time.Duration{4 * ms}, 100 * ms},
		"pauses that add up":     {[]time.Duration{4 * ms, 45 * ms, 45 * ms}, 100 * ms},
		"a message that is late": {[]time.Duration{6 * ms}, 5 * ms},
	} {
		t.Run(name, func(t *testing.T) {
			reading(t, true, func(t *testing.T, in *intake, worker net.Conn) {
				waited := make(chan time.Duration)
				m := in.addQuietBarrier(nil, initialQuietPeriod)
				go func() { waited <- passesAfter(m) }()

				publish := []command{{publish: &settle.Message{}}}
				for _, pause := range c.pauses {
					time.Sleep(pause) // virtual time: the worker's pause
					in.count(publish, publish)
					_, err := worker.Write([]byte{0})
					must(t, err)
				}

				assert.Equal(t, c.passes, <-waited)
			})
		})
	}
}

func TestWorkerThatNeverPausesDoesNotHoldABarrierUp(t *testing.T) {
	t.Parallel()
	reading(t, false, func(t *testing.T, in *intake, worker net.Conn) {
		send := func(mib int) {
			for range mib {
				_, err := worker.Write(filler[:1<<20])
				must(t, err)
			}
			synctest.Wait()
		}
		send(3)
		first := in.addBarrier(nil)
		send(7)
		second := in.addBarrier(nil)
		waits := blocks(func() { <-first.passed })
		assert.True(t, waits(), "the barrier passes before the bytes that a send buffer can hold")
		send(1)
		assert.False(t, waits(), "the barrier waits for more bytes than a send buffer can hold")
		assert.Equal(t, partialMessageWait, passesAfter(second), "a later barrier")
	})
}
