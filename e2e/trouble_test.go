package e2e

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/fence"
)

// TestLateArrivalComesBeforeTheSuccessor kills a sidecar while a message of it is still in the
// buffers of a busy broker. The message must arrive before the first one of the successor.
func TestLateArrivalComesBeforeTheSuccessor(t *testing.T) {
	t.Parallel()
	for name, late := range map[string]amqp091.Publishing{
		"a message":            {},
		"a repeatable message": harness.Repeatable("a1"),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			late.Body, late.DeliveryMode = []byte("a1"), amqp091.Persistent
			lateArrival(t, late)
		})
	}
}

// lateArrival runs the test with one kind of message.
func lateArrival(t *testing.T, late amqp091.Publishing) {
	w := harness.NewRecommendedWorld(t, harness.WorkerLogin)
	slow := *w.AMQP
	link := newBuffers(t, w.AMQP.Host)
	slow.Host = link.ln.Addr().String()
	a := w.Holding("guarded", "target", "FENCERIDER_AMQP_URL="+slow.String())
	k := a.Worker()
	k.Confirmed("a0")
	sent, arrives := link.hold(late.Body)
	defer arrives()
	if err := k.Channel.PublishWithContext(t.Context(), "", w.Queue, false, false, late); err != nil {
		t.Fatal(err)
	}
	<-sent
	a.Signal(syscall.SIGKILL)

	b := w.Holding("guarded", "target")
	next, err := b.Worker().Publish("b1")
	if err != nil {
		t.Fatal(err)
	}
	select {
	case <-next.Done():
	case <-time.After(2*harness.ArrivalBound + 2*time.Second): // the successor waits, as it should
	}
	arrives()
	ctx, cancel := context.WithTimeout(t.Context(), 40*time.Second)
	defer cancel()
	if ok, err := next.WaitContext(ctx); !ok || err != nil {
		t.Fatalf("confirmed %v, %v", ok, err)
	}
	harness.Eventually(t, "the log is empty", func() bool { return !w.Unsettled() })
	var got []string
	commits := map[any]string{}
	for _, m := range w.Received() {
		id := m.Headers[fence.HeaderCommitID]
		if commits[id] == "" {
			got = append(got, string(m.Body))
		} else if last := got[len(got)-1]; last != string(m.Body) {
			t.Errorf("%s arrives once more after %s", m.Body, last)
		}
		commits[id] = string(m.Body)
	}
	if fmt.Sprint(got) != "[a0 a1 b1]" {
		t.Errorf("messages arrived as %v", got)
	}
}

// buffers relays to a broker. It reads everything at once and may pass it on later, also after the
// sender has closed the connection. The buffers of the kernels at both ends behave like this.
type buffers struct {
	ln    net.Listener
	group sync.WaitGroup
	// held is locked while the relay passes nothing on.
	held sync.RWMutex
	// awaited is the text for which hold waits.
	awaited atomic.Pointer[awaitedText]
}

// awaitedText has a channel that is closed when a client has sent the text.
type awaitedText struct {
	text []byte
	came func()
}

// newBuffers starts a relay to a broker. It ends with the test.
func newBuffers(t testing.TB, target string) *buffers {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	b := &buffers{ln: ln}
	b.group.Go(func() {
		for {
			client, err := ln.Accept()
			if err != nil {
				return
			}
			broker, err := net.Dial("tcp", target)
			if err != nil {
				_ = client.Close()
				continue
			}
			b.group.Go(func() { b.forward(client, broker) })
			b.group.Go(func() {
				_, _ = io.Copy(client, broker)
				_, _ = io.Copy(io.Discard, broker)
				_ = client.Close()
			})
		}
	})
	t.Cleanup(func() {
		_ = ln.Close()
		b.group.Wait()
	})
	return b
}

// hold keeps everything back until release is called. came is closed when a client has sent the
// text.
func (b *buffers) hold(text []byte) (came <-chan struct{}, release func()) {
	b.held.Lock()
	c := make(chan struct{})
	b.awaited.Store(&awaitedText{text, sync.OnceFunc(func() { close(c) })})
	return c, sync.OnceFunc(b.held.Unlock)
}

// forward passes a client's bytes on to the broker, and closes that connection at their end.
func (b *buffers) forward(client, broker net.Conn) {
	defer broker.Close()
	chunk := make([]byte, 32<<10)
	for {
		n, err := client.Read(chunk)
		if a := b.awaited.Load(); a != nil && bytes.Contains(chunk[:n], a.text) {
			a.came()
		}
		b.held.RLock()
		_, writeErr := broker.Write(chunk[:n])
		b.held.RUnlock()
		if err != nil || writeErr != nil {
			return
		}
	}
}

// TestBrokerInTrouble uses a broker that accepts no messages for a while, and one that refuses those
// of a certain user.
func TestBrokerInTrouble(t *testing.T) {
	t.Parallel()
	b := harness.NewOwnBroker(t, "", "")
	w := harness.NewWorld(t)
	w.On(b)
	s := w.Holding("guarded", "target")
	k := s.Worker()
	t.Run("memory alarm", func(t *testing.T) {
		b.Services("ctl", "set_vm_memory_high_watermark", "0.00001")
		harness.Eventually(t, "the alarm is on", func() bool {
			d, err := k.Publish("waits")
			if err != nil {
				t.Fatal(err)
			}
			select {
			case <-d.Done():
				return false
			case <-time.After(5 * harness.ArrivalBound):
				return true
			}
		})
		late, err := k.Publish("waits")
		if err != nil {
			t.Fatal(err)
		}
		b.Services("ctl", "set_vm_memory_high_watermark", "0.4")
		ctx, cancel := context.WithTimeout(t.Context(), 40*time.Second)
		defer cancel()
		if ok, err := late.WaitContext(ctx); !ok || err != nil {
			t.Fatalf("confirmed %v, %v", ok, err)
		}
		harness.Eventually(t, "the log is empty", func() bool { return !w.Unsettled() })
		seen := map[any]bool{}
		for _, m := range w.Received() {
			if id := m.Headers[fence.HeaderCommitID]; seen[id] {
				t.Errorf("%v arrived twice", id)
			} else {
				seen[id] = true
			}
		}
	})
	t.Run("user without the right", func(t *testing.T) {
		if err := w.Channel.ExchangeDeclare("payments", "fanout", true, false, false, false, nil); err != nil {
			t.Fatal(err)
		}
		if err := w.Channel.QueueBind(w.Queue, "", "payments", false, nil); err != nil {
			t.Fatal(err)
		}
		b.Services("ctl", "add_user", "limited", "secret")
		b.Services("ctl", "set_permissions", "limited", "^$", "^other$", ".*")
		conn, err := amqp091.Dial("amqp://limited:secret@" + s.AMQP + "/")
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		ch := w.WorkerOn(conn).Channel
		closed := ch.NotifyClose(make(chan *amqp091.Error, 1))
		if err := ch.PublishWithContext(t.Context(), "payments", "", false, false, amqp091.Publishing{Body: []byte("not allowed")}); err != nil {
			t.Fatal(err)
		}
		if e := <-closed; e == nil || e.Code != 403 || !strings.Contains(e.Reason, "payments") {
			t.Errorf("closed with %v", e)
		}
		harness.Eventually(t, "the log is empty", func() bool { return !w.Unsettled() })
		if ms := w.Received(); len(ms) > 0 || len(w.Quarantined()) > 0 {
			t.Errorf("%d messages in the queue, %d in quarantine", len(ms), len(w.Quarantined()))
		}
	})
}
