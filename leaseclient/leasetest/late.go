package leasetest

import (
	"bytes"
	"net"
	"time"
)

const (
	// lateRequestIdle is how long a client must stop sending before its request is considered
	// complete.
	lateRequestIdle = 50 * time.Millisecond
	// lateReplyTimeout is how long to wait for the server's reply to a delayed request.
	lateReplyTimeout = 20 * time.Second
)

// LateRequest is a request that [Link.DeliverLate] delays until after the client has been
// disconnected, so the client never receives the reply.
type LateRequest struct {
	text  []byte
	delay time.Duration
	// disconnected is closed when the client is disconnected. reply receives at most one value, and
	// is closed without a value if the server didn't reply.
	disconnected chan struct{}
	reply        chan string
}

// Disconnected returns a channel that is closed when the client has been disconnected.
func (d *LateRequest) Disconnected() <-chan struct{} { return d.disconnected }

// Reply returns a channel that receives the first line of the reply that the client missed. The
// channel is closed without a value if the server didn't reply.
func (d *LateRequest) Reply() <-chan string { return d.reply }

// DeliverLate delays the next request that contains text. The link first disconnects the client,
// and then sends the request to the server after delay. This simulates a request that is still in a
// network buffer when the client times out. Until a matching request arrives,
// [Link.CancelLateDelivery] can undo the call.
func (l *Link) DeliverLate(text string, delay time.Duration) *LateRequest {
	d := &LateRequest{text: []byte(text), delay: delay, disconnected: make(chan struct{}), reply: make(chan string, 1)}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.late = d
	return d
}

// CancelLateDelivery undoes [Link.DeliverLate] if no matching request has arrived yet.
func (l *Link) CancelLateDelivery() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.late = nil
}

// takeLate returns and clears the pending [LateRequest] if request contains its text. Otherwise it
// returns nil.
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

// deliver reads the rest of the request, disconnects the client, and sends the request to the
// server after d.delay. The caller closes ended when it has stopped reading the server's replies.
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

// recordReply sends the first line of the server's reply to d.reply.
func (d *LateRequest) recordReply(reply []byte) {
	line, _, _ := bytes.Cut(reply, []byte("\r\n"))
	d.reply <- string(line)
}
