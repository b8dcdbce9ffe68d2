package leasetest

import (
	"bytes"
	"net"
	"time"
)

const (
	// lateRequestIdle is the silence after which a client's request counts as complete.
	lateRequestIdle = 50 * time.Millisecond
	// lateReplyTimeout bounds the wait for the reply to a late request.
	lateReplyTimeout = 20 * time.Second
)

// LateRequest is a request that reaches the server after its connection was cut, and whose reply
// is lost.
type LateRequest struct {
	text  []byte
	delay time.Duration
	// disconnected and answer signal once. answer is closed without a value if the server did not
	// reply.
	disconnected chan struct{}
	reply        chan string
}

// Disconnected is closed when the connection has been cut.
func (d *LateRequest) Disconnected() <-chan struct{} { return d.disconnected }

// Reply receives the first line of the reply that the client missed. It is closed without
// a value if the server did not reply.
func (d *LateRequest) Reply() <-chan string { return d.reply }

// DeliverLate delays the next request that contains text: the client's connection is cut
// first, and the server gets the request after the delay. A real network does this if its
// buffers still hold the request when the client gives up. [Link.CancelLateDelivery] cancels the call
// until such a request arrives.
func (l *Link) DeliverLate(text string, delay time.Duration) *LateRequest {
	d := &LateRequest{text: []byte(text), delay: delay, disconnected: make(chan struct{}), reply: make(chan string, 1)}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.late = d
	return d
}

// CancelLateDelivery ends [Link.DeliverLate] for a request that has not come yet.
func (l *Link) CancelLateDelivery() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.late = nil
}

// takeLate returns the pending late delivery if the request matches it, and clears it.
func (l *Link) takeLate(request []byte) *LateRequest {
	l.mu.Lock()
	defer l.mu.Unlock()
	d := l.late
	if d == nil || !bytes.Contains(request, d.text) {
		return nil
	}
	l.late = nil
	return d
}

// deliver reads the rest of a request, disconnects the client, and sends the request after
// the delay. ended is closed when the relay has stopped reading the server's replies.
func (d *LateRequest) deliver(server, client net.Conn, request []byte, ended <-chan struct{}) {
	defer func() {
		_ = server.Close()
		<-ended
		close(d.reply)
	}()
	buf := make([]byte, 32<<10)
	for {
		_ = client.SetReadDeadline(time.Now().Add(lateRequestIdle))
		n, err := client.Read(buf)
		request = append(request, buf[:n]...)
		if err != nil {
			break
		}
	}
	_ = client.Close()
	close(d.disconnected)
	<-time.After(d.delay)
	if _, err := server.Write(request); err != nil {
		return
	}
	select {
	case <-ended:
	case <-time.After(lateReplyTimeout):
	}
}

// recordReply records the first line of a reply.
func (d *LateRequest) recordReply(reply []byte) {
	line, _, _ := bytes.Cut(reply, []byte("\r\n"))
	d.reply <- string(line)
}
