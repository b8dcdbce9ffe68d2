package wire

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
)

// Frame types.
const (
	FrameMethod    = 1
	FrameHeader    = 2
	FrameBody      = 3
	FrameHeartbeat = 8
	frameEnd       = 0xCE
)

// Frame sizes, in bytes.
const (
	// Overhead is the size of a frame without its payload.
	Overhead = 8
	// MinFrameMax is the smallest allowed frame_max. Every peer must accept frames of this size.
	MinFrameMax = 4096
)

// ProtocolHeader is the first thing that an AMQP 0-9-1 client sends. A server
// sends it back to a client of any other protocol.
var ProtocolHeader = []byte{'A', 'M', 'Q', 'P', 0, 0, 9, 1}

// protocolHeader09 is an older form of the protocol header that some clients still send.
var protocolHeader09 = []byte{'A', 'M', 'Q', 'P', 1, 1, 0, 9}

// IsProtocolHeader reports whether b is the eight-byte header that starts an AMQP 0-9-1 connection,
// in either its current or its older form.
func IsProtocolHeader(b []byte) bool {
	return string(b) == string(ProtocolHeader) || string(b) == string(protocolHeader09)
}

// ErrSyntax is wrapped by every error that reports malformed AMQP data.
var ErrSyntax = errors.New("malformed AMQP data")

// ErrFrameTooLarge means that a frame exceeds the negotiated frame_max.
var ErrFrameTooLarge = errors.New("AMQP frame is larger than the negotiated frame_max")

func syntaxError(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrSyntax, fmt.Sprintf(format, args...))
}

// Frame is the raw bytes of one complete AMQP frame, including the frame-end octet.
type Frame []byte

// Type returns the frame's type.
func (f Frame) Type() byte { return f[0] }

// Channel returns the frame's channel number.
func (f Frame) Channel() uint16 { return binary.BigEndian.Uint16(f[1:3]) }

// Payload returns the bytes between the 7-byte frame header and the frame-end octet.
func (f Frame) Payload() []byte { return f[7 : len(f)-1] }

// Method returns the class and method IDs of a method frame. It returns zero if the frame is of
// another type or is too short.
func (f Frame) Method() Method {
	if p := f.Payload(); f.Type() == FrameMethod && len(p) >= 4 {
		return Method(binary.BigEndian.Uint32(p))
	}
	return 0
}

// ReadFrame reads one frame into a newly allocated buffer. max limits the size of the whole frame,
// including its overhead. The error is [io.EOF] if the input ends between frames, and
// [io.ErrUnexpectedEOF] if it ends inside a frame. For an invalid frame, the error matches
// [ErrSyntax] or [ErrFrameTooLarge].
func ReadFrame(r *bufio.Reader, max int) (Frame, error) {
	var head [7]byte
	if _, err := io.ReadFull(r, head[:1]); err != nil {
		return nil, err
	}
	switch head[0] {
	case FrameMethod, FrameHeader, FrameBody, FrameHeartbeat:
	default:
		return nil, syntaxError("unknown frame type %d", head[0])
	}
	if _, err := io.ReadFull(r, head[1:]); err != nil {
		return nil, unexpectedEOF(err)
	}
	size := binary.BigEndian.Uint32(head[3:])
	if int64(size)+Overhead > int64(max) {
		return nil, ErrFrameTooLarge
	}
	f := make(Frame, int(size)+Overhead)
	copy(f, head[:])
	if _, err := io.ReadFull(r, f[7:]); err != nil {
		return nil, unexpectedEOF(err)
	}
	if f[len(f)-1] != frameEnd {
		return nil, syntaxError("frame does not end with the frame-end octet 0xCE")
	}
	if f[0] == FrameMethod && size < 4 {
		return nil, syntaxError("method frame is too short to contain a class ID and a method ID")
	}
	return f, nil
}

// unexpectedEOF converts an EOF inside a frame to [io.ErrUnexpectedEOF].
func unexpectedEOF(err error) error {
	if errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}

// AppendFrame appends a frame to dst. The frame's payload is the concatenation of the payload
// arguments.
func AppendFrame(dst []byte, typ byte, channel uint16, payload ...[]byte) []byte {
	size := 0
	for _, p := range payload {
		size += len(p)
	}
	dst = append(dst, typ)
	dst = binary.BigEndian.AppendUint16(dst, channel)
	dst = binary.BigEndian.AppendUint32(dst, uint32(size))
	for _, p := range payload {
		dst = append(dst, p...)
	}
	return append(dst, frameEnd)
}

// Heartbeat is a heartbeat frame.
var Heartbeat = Frame(AppendFrame(nil, FrameHeartbeat, 0))
