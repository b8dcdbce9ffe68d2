package rabbit

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/rabbit/settle"
	"github.com/starintel/fencerider/rabbit/wire"
)

// Limits for reading from a worker.
const (
	batchCommands = 128
	batchBytes    = 1 << 20
	// maxPartialBytes limits the total size of partly received messages across a connection's
	// channels. If the maximum message size is larger, that size is used as the limit instead.
	maxPartialBytes = 64 << 20
)

// protocolError is an AMQP protocol violation that closes the connection. code is the reply code
// that a broker would send for it.
type protocolError struct {
	code uint16
	text string
}

func (e *protocolError) Error() string { return fmt.Sprintf("%d %s", e.code, e.text) }

// asProtocolError converts a read error to a protocolError. It returns nil if the error wasn't
// caused by a protocol violation.
func asProtocolError(err error) *protocolError {
	if pe, ok := errors.AsType[*protocolError](err); ok {
		return pe
	}
	switch {
	case errors.Is(err, wire.ErrFrameTooLarge):
		return &protocolError{501, "FRAME_ERROR - frame_too_large"}
	case errors.Is(err, wire.ErrSyntax):
		return &protocolError{501, "FRAME_ERROR - " + err.Error()}
	}
	return nil
}

// readClient is the goroutine that reads the worker's commands, and sends them to the loop in batches.
func (c *conn) readClient() {
	defer close(c.batches.waiting)
	a := newAssembler(c.opts.MaxMessage, c.reserve)
	before := func() error {
		if c.heartbeat > 0 {
			now := time.Now()
			c.intake.waitingSince.Store(now.UnixNano())
			c.intake.heartbeatDeadline = now.Add(maxWorkerSilence(c.heartbeat))
		}
		c.intake.betweenMessages = len(a.open) == 0 && c.cr.Buffered() == 0
		return c.intake.setReadDeadline(0)
	}
	c.intake.setReading(c.worker, true)
	defer c.intake.setReading(c.worker, false)
	for !c.intake.stopped.Load() {
		commands, err := readBatch(c.cr, a, c.upFrameMax+wire.Overhead, before)
		a.recordPositions(commands)
		if len(commands) > 0 {
			c.intake.count(commands, nil)
			c.batches.put(commands)
		}
		if err == nil {
			continue
		}
		if pe := asProtocolError(err); pe != nil {
			c.violated.Store(true)
			c.post(func(l *loop) { l.onViolation(pe) })
		}
		if errors.Is(err, os.ErrDeadlineExceeded) && !c.intake.stopped.Load() {
			c.log.Warn("closed a worker's AMQP connection "+
				"because the worker missed its heartbeats", zap.Duration("heartbeat", c.heartbeat))
		}
		return
	}
}

// partialPublish is a publish whose frames are still being read. header is set once the content
// header has arrived. From then on, raw holds the encoded properties and want is the body size.
type partialPublish struct {
	publish wire.Publish
	began   time.Time
	header  bool
	raw     []byte
	want    uint64
	body    []byte
	// got is the number of body bytes received so far. When the publish is complete, reserved is
	// copied to the [command]'s reserved field, and dropped to its dropErr field.
	got      uint64
	reserved int64
	dropErr  error
}

// assembler assembles a worker's frames into commands. Only the client reader uses it.
type assembler struct {
	maxMessage int
	// reserve reserves memory for an incoming message; see [conn.reserve].
	reserve func(size int, mayWait bool) (int64, error)
	// open holds the partly received messages, by channel. partialBytes is the total of their body
	// bytes received so far.
	open         map[uint16]*partialPublish
	partialBytes int
	// lastPublishChannel is the channel of the most recent command if it was a publish, and zero
	// otherwise.
	lastPublishChannel uint16
}

func newAssembler(maxMessage int, reserve func(size int, mayWait bool) (int64, error)) *assembler {
	return &assembler{maxMessage: maxMessage, reserve: reserve, open: make(map[uint16]*partialPublish)}
}

// add consumes a frame and returns the command that the frame completes. ok is false for a
// heartbeat, or if the message needs more frames. If mayWait is set, add may block on a content
// header until there is memory for the message.
func (a *assembler) add(f wire.Frame, mayWait bool) (cmd command, ok bool, err error) {
	ch := f.Channel()
	c := a.open[ch]
	switch f.Type() {
	case wire.FrameHeartbeat:
		if ch != 0 || len(f.Payload()) != 0 {
			return command{}, false, &protocolError{505, "UNEXPECTED_FRAME - heartbeat with a channel or a payload"}
		}
		return command{}, false, nil
	case wire.FrameMethod:
		if c != nil {
			return command{}, false, &protocolError{505, "UNEXPECTED_FRAME - method frame received in the middle of a message"}
		}
		if (ch == 0) != f.Method().OfConnection() {
			return command{}, false, &protocolError{503, "COMMAND_INVALID - method is not allowed on this channel number"}
		}
		if f.Method() != wire.BasicPublish {
			return command{channel: ch, method: f.Method(), frame: f}, true, nil
		}
		p, err := wire.ParsePublish(f.Payload())
		if err != nil {
			return command{}, false, err
		}
		a.open[ch] = &partialPublish{publish: p, began: time.Now()}
		return command{}, false, nil
	case wire.FrameHeader:
		if c == nil || c.header {
			return command{}, false, &protocolError{505, "UNEXPECTED_FRAME - content header without a publish"}
		}
		h, err := wire.ParseHeader(f.Payload())
		if err != nil {
			return command{}, false, err
		}
		if h.BodySize > uint64(a.maxMessage) {
			return command{}, false, &protocolError{
				501, fmt.Sprintf("FRAME_ERROR - message is larger than the sidecar's limit of %d bytes", a.maxMessage),
			}
		}
		c.header, c.raw, c.want = true, h.Properties, h.BodySize
		c.reserved, c.dropErr = a.reserve(int(c.want)+len(c.raw), mayWait && len(a.open) == 1)
		return a.finish(ch, c)
	default:
		if c == nil || !c.header {
			return command{}, false, &protocolError{505, "UNEXPECTED_FRAME - body without a content header"}
		}
		p := f.Payload()
		c.got += uint64(len(p))
		if c.got > c.want {
			return command{}, false, &protocolError{501, "FRAME_ERROR - body is longer than its header says"}
		}
		limit := max(maxPartialBytes, a.maxMessage)
		a.partialBytes += len(p)
		if a.partialBytes > limit {
			return command{}, false, &protocolError{506, fmt.Sprintf("RESOURCE_ERROR - more than %d bytes of unfinished messages", limit)}
		}
		switch {
		case c.dropErr != nil:
		case c.body == nil && c.got == c.want:
			c.body = p
		case c.body == nil && len(a.open) == 1:
			c.body = append(make([]byte, 0, c.want), p...) // already reserved in the memory budget
		default:
			c.body = append(c.body, p...)
		}
		return a.finish(ch, c)
	}
}

// finish returns the command for publish c if its whole body has arrived. Otherwise it returns
// false.
func (a *assembler) finish(ch uint16, c *partialPublish) (command, bool, error) {
	if c.got < c.want {
		return command{}, false, nil
	}
	delete(a.open, ch)
	a.partialBytes -= int(c.got)
	props, err := wire.ParseProperties(c.raw)
	if err != nil {
		return command{}, false, err
	}
	m := &settle.Message{Publish: c.publish, Props: props, Raw: c.raw, Body: c.body}
	return command{channel: ch, method: wire.BasicPublish, publish: m, began: c.began, reserved: c.reserved, dropErr: c.dropErr}, true, nil
}

// readBatch blocks until one command arrives, and returns it with any further commands that are
// already buffered. It may return both commands and an error. The callback named before runs ahead
// of each read that may block.
func readBatch(r *bufio.Reader, a *assembler, frameMax int, before func() error) ([]command, error) {
	var commands []command
	size := 0
	for {
		if !hasFrame(r) {
			if len(commands) > 0 {
				return commands, nil
			}
			if err := before(); err != nil {
				return nil, err
			}
		}
		// Return the commands read so far before starting on a large message. The message may have
		// to wait for memory that these commands are holding.
		if len(commands) > 0 && nextIsLargeHeader(r) {
			return commands, nil
		}
		f, err := wire.ReadFrame(r, frameMax)
		if err != nil {
			return commands, err
		}
		cmd, ok, err := a.add(f, len(commands) == 0)
		if err != nil {
			return commands, err
		}
		size += len(f)
		if ok {
			commands = append(commands, cmd)
		}
		if len(commands) >= batchCommands || (len(commands) > 0 && size >= batchBytes) {
			return commands, nil
		}
	}
}

// hasFrame reports whether r has buffered a complete frame, which can be read without blocking.
func hasFrame(r *bufio.Reader) bool {
	if r.Buffered() < 7 {
		return false
	}
	head, err := r.Peek(7)
	if err != nil {
		return false
	}
	return uint64(r.Buffered()) >= uint64(binary.BigEndian.Uint32(head[3:]))+wire.Overhead
}

// nextIsLargeHeader reports whether the next frame is the content header of a message whose body is
// larger than r's buffer.
func nextIsLargeHeader(r *bufio.Reader) bool {
	const sizeAt = 7 + 4
	head, err := r.Peek(min(r.Buffered(), sizeAt+8))
	return err == nil && len(head) == sizeAt+8 && head[0] == wire.FrameHeader && binary.BigEndian.Uint64(head[sizeAt:]) > uint64(r.Size())
}

// isEOF reports whether a read has failed because the peer closed the connection.
func isEOF(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
}
