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
	// maxPartialBytes bounds the bytes of incomplete messages on all channels together. If the maximum message size is larger, that
	// size is the limit.
	maxPartialBytes = 64 << 20
)

// protocolError is a protocol violation that ends the connection. It has the reply code that a broker would use.
type protocolError struct {
	code uint16
	text string
}

func (e *protocolError) Error() string { return fmt.Sprintf("%d %s", e.code, e.text) }

// asProtocolError returns the protocol violation that has caused a read error, or nil for any other error.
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
			c.log.Warn("closed the connection of a worker that has missed its heartbeats", zap.Duration("heartbeat", c.heartbeat))
		}
		return
	}
}

// partialPublish is a publish that is being read. header is set once its content header has arrived. raw then has the properties,
// and want the size of the body.
type partialPublish struct {
	publish wire.Publish
	began   time.Time
	header  bool
	raw     []byte
	want    uint64
	body    []byte
	// got counts the body bytes that have arrived. reserved and dropped are copied to the [command].
	got      uint64
	reserved int64
	dropped  error
}

// assembler puts frames together into commands. It belongs to the client reader.
type assembler struct {
	maxMessage int
	// reserve is [conn.reserve].
	reserve func(size int, mayWait bool) (int64, error)
	// open has the incomplete messages, by channel. held counts their body bytes that have arrived.
	open         map[uint16]*partialPublish
	partialBytes int
	// lastPublishChannel is the channel of the latest command, if that was a publish.
	lastPublishChannel uint16
}

func newAssembler(maxMessage int, reserve func(size int, mayWait bool) (int64, error)) *assembler {
	return &assembler{maxMessage: maxMessage, reserve: reserve, open: make(map[uint16]*partialPublish)}
}

// add consumes a frame, and returns the command that it completes. ok is false for a heartbeat, and if the message has
// further frames. mayWait lets a content header wait for memory.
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
			return command{}, false, &protocolError{505, "UNEXPECTED_FRAME - method inside a content"}
		}
		if (ch == 0) != f.Method().OfConnection() {
			return command{}, false, &protocolError{503, "COMMAND_INVALID - method on a channel where it has no place"}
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
		c.reserved, c.dropped = a.reserve(int(c.want)+len(c.raw), mayWait && len(a.open) == 1)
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
		case c.dropped != nil:
		case c.body == nil && c.got == c.want:
			c.body = p
		case c.body == nil && len(a.open) == 1:
			c.body = append(make([]byte, 0, c.want), p...) // the budget has reserved this much
		default:
			c.body = append(c.body, p...)
		}
		return a.finish(ch, c)
	}
}

// finish returns a message when its body is complete.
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
	return command{channel: ch, method: wire.BasicPublish, publish: m, began: c.began, reserved: c.reserved, dropErr: c.dropped}, true, nil
}

// readBatch blocks for the first command, and then adds those that are already in the
// buffer. It may return commands together with an error. before is called when a read may block.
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
		// Return the commands before a large message waits for memory. They may hold the memory that it waits for.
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

// hasFrame reports whether the buffer has a complete frame, so that reading it does not block.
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

// nextIsLargeHeader reports whether the next frame is the header of a message that is larger than the buffer.
func nextIsLargeHeader(r *bufio.Reader) bool {
	const sizeAt = 7 + 4
	head, err := r.Peek(min(r.Buffered(), sizeAt+8))
	return err == nil && len(head) == sizeAt+8 && head[0] == wire.FrameHeader && binary.BigEndian.Uint64(head[sizeAt:]) > uint64(r.Size())
}

// isEOF reports whether a read has failed because the peer closed the connection.
func isEOF(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
}
