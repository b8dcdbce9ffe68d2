package rabbit

import (
	"io"
	"time"

	"github.com/starintel/fencerider/fence/failpoint"
	"github.com/starintel/fencerider/rabbit/wire"
)

// readBroker reads frames from the broker and posts them to the loop. It keeps reading after the
// worker has disconnected, because confirms may still be pending.
func (c *conn) readBroker() {
	var set time.Time
	var err error
	for ending := false; err == nil; {
		// Treat the broker as lost if it is silent for longer than the heartbeat allows. When the
		// connection starts closing, set the deadline one last time, because it may have expired
		// while this goroutine was waiting for a slow worker. After that, closeBroker controls the
		// deadline.
		if now := time.Now(); now.Sub(set) > c.upHeartbeat/4 && !ending {
			set, ending = now, c.loop.closing.Load() && !c.flushing.Load()
			_ = c.up.SetReadDeadline(now.Add(c.silenceLimit(ending)))
		}
		var frames []wire.Frame
		var fills bool
		if frames, fills, err = c.readFrames(); len(frames) > 0 {
			c.post(func(l *loop) { l.onFrames(frames) })
		}
		if fills && err == nil {
			c.toWorker.awaitRoom()
		}
	}
	c.post(func(l *loop) { l.onBrokerEnd(err) })
}

// readFrames blocks until one frame arrives, and returns it with any other complete frames in the
// buffer. fills reports whether the caller should apply backpressure, by waiting for space in the
// queue to the worker. It is false if the sidecar itself is waiting for all of these frames, as it
// does for confirms. A slow worker must not delay such frames.
func (c *conn) readFrames() (frames []wire.Frame, fills bool, err error) {
	for more := true; more; more = hasFrame(c.ur) {
		f, err := wire.ReadFrame(c.ur, c.upFrameMax+wire.Overhead)
		if err != nil {
			return frames, fills, err
		}
		if len(frames) == 0 {
			c.loop.silence.recordFrame(time.Now(), c.upHeartbeat)
		}
		if f.Type() == wire.FrameHeartbeat {
			continue
		}
		switch frames = append(frames, f); f.Method() {
		case wire.BasicAck, wire.BasicNack, wire.TxCommitOK:
			failpoint.Hit("rabbit.after-effect")
		case wire.ChannelClose, wire.ChannelCloseOK:
		case wire.ConnectionCloseOK:
			// After connection.close-ok, the broker sends nothing more and waits for the sidecar to
			// close the socket.
			return frames, fills, io.EOF
		default:
			fills = fills || f.Channel() != 0 && f.Channel() != c.ownChannel
		}
	}
	return frames, fills, nil
}
