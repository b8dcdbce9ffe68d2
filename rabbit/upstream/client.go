package upstream

import (
	"bufio"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/rabbit/wire"
)

// RequestTimeout is the time limit for sending one request to the broker and receiving its reply.
const RequestTimeout = 10 * time.Second

// Client is a synchronous AMQP connection for the sidecar's own requests to the broker. It handles
// one request at a time.
type Client struct {
	net.Conn
	Reader *bufio.Reader
	// FrameMax is the maximum frame size that the client proposes. Login replaces it with the
	// negotiated value.
	FrameMax int
}

// errBlocked means that the broker has blocked the connection because it is low on memory or disk
// space.
var errBlocked = &fence.BlockedError{Reason: fence.BlockedByAlarm}

// RefusedError means that the broker responded to a request by closing the channel or the
// connection.
type RefusedError struct{ wire.Close }

func (e *RefusedError) Error() string {
	return fmt.Sprintf("the broker refused the request with AMQP reply code %d", e.Code)
}

// Login performs the client's side of the AMQP handshake, using the credentials and virtual host in
// uri. The protocol header must already have been sent.
func (c *Client) Login(uri amqp091.URI) error {
	_ = c.SetDeadline(time.Now().Add(RequestTimeout))
	if _, err := c.Expect(wire.ConnectionStart); err != nil {
		return err
	}
	properties, _, err := wire.WithCapability(nil, "connection.blocked")
	if err == nil {
		// Without this capability, RabbitMQ responds to a wrong password with three seconds of
		// silence and no error message.
		properties, _, err = wire.WithCapability(properties, "authentication_failure_close")
	}
	if err != nil {
		return err
	}
	login := wire.StartOK{Properties: properties, Mechanism: "PLAIN", Response: wire.Plain(uri.Username, uri.Password), Locale: "en_US"}
	if _, err := c.Write(login.Append(nil)); err != nil {
		return err
	}
	f, err := c.Expect(wire.ConnectionTune)
	if err != nil {
		return err
	}
	tune, err := wire.ParseTune(f.Payload())
	if err != nil {
		return err
	}
	tune.Heartbeat = Heartbeat
	if tune.FrameMax == 0 || int64(tune.FrameMax) > int64(c.FrameMax) {
		tune.FrameMax = uint32(c.FrameMax)
	}
	c.FrameMax = int(tune.FrameMax)
	out := tune.Append(nil, wire.ConnectionTuneOK)
	out = wire.AppendMethod(out, 0, wire.ConnectionOpen, append(wire.AppendShort(nil, uri.Vhost), 0, 0))
	if _, err := c.Write(out); err != nil {
		return err
	}
	_, err = c.Expect(wire.ConnectionOpenOK)
	return err
}

// OpenChannel opens a channel in confirm mode.
func (c *Client) OpenChannel(id uint16) error {
	out := wire.AppendMethod(nil, id, wire.ChannelOpen, []byte{0})
	out = wire.AppendMethod(out, id, wire.ConfirmSelect, []byte{0})
	if _, err := c.Write(out); err != nil {
		return err
	}
	if _, err := c.Expect(wire.ChannelOpenOK); err != nil {
		return err
	}
	_, err := c.Expect(wire.ConfirmSelectOK)
	return err
}

// Next returns the next frame other than a heartbeat. It answers heartbeats itself, and returns an
// error if the broker blocks the connection.
func (c *Client) Next() (wire.Frame, error) {
	for {
		f, err := wire.ReadFrame(c.Reader, c.FrameMax+wire.Overhead)
		if err != nil {
			return nil, err
		}
		switch {
		case f.Type() == wire.FrameHeartbeat:
			if _, err := c.Write(wire.Heartbeat); err != nil {
				return nil, err
			}
		case f.Method() == wire.ConnectionBlocked:
			return nil, errBlocked
		default:
			return f, nil
		}
	}
}

// Expect reads the next frame and checks that it is one of the given methods. If the broker closes
// the channel or the connection instead, the error is a [*RefusedError].
func (c *Client) Expect(methods ...wire.Method) (wire.Frame, error) {
	f, err := c.Next()
	switch {
	case err != nil:
		return nil, err
	case slices.Contains(methods, f.Method()):
		return f, nil
	case f.Method() == wire.ConnectionClose, f.Method() == wire.ChannelClose:
		cl, err := wire.ParseClose(f.Payload())
		if err != nil {
			return nil, err
		}
		return nil, &RefusedError{cl}
	}
	return nil, errors.New("the broker replied to the sidecar's request with an unexpected AMQP frame")
}
