package rabbit

import (
	"bufio"
	"bytes"
	"errors"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/rabbit/wire"
)

func TestFramesThatBreakTheProtocolEndTheConnectionWithTheBrokersCode(t *testing.T) {
	t.Parallel()
	const limit = 100
	started := slices.Concat(publishFrame(1), headerFrame(1, 2))
	for name, c := range map[string]struct {
		frames []byte
		code   uint16
		text   string
	}{
		"heartbeat on a channel":   {wire.AppendFrame(nil, wire.FrameHeartbeat, 1), 505, "UNEXPECTED_FRAME - heartbeat"},
		"heartbeat with a payload": {wire.AppendFrame(nil, wire.FrameHeartbeat, 0, []byte{1}), 505, "UNEXPECTED_FRAME - heartbeat"},
		"method inside a message":  {slices.Concat(started, closeFrame(1)), 505, "UNEXPECTED_FRAME - method"},
		"header alone":             {headerFrame(1, 1), 505, "UNEXPECTED_FRAME - content header"},
		"second header":            {slices.Concat(started, headerFrame(1, 2)), 505, "UNEXPECTED_FRAME - content header"},
		"body alone":               {bodyFrame(1, 1), 505, "UNEXPECTED_FRAME - body"},
		"body without a header":    {slices.Concat(publishFrame(1), bodyFrame(1, 1)), 505, "UNEXPECTED_FRAME - body"},
		"long body":                {slices.Concat(started, bodyFrame(1, 1), bodyFrame(1, 2)), 501, "FRAME_ERROR - body is longer"},
		"large message":            {slices.Concat(publishFrame(1), headerFrame(1, limit+1)), 501, "FRAME_ERROR - message is larger"},
		"large frame":              {bodyFrame(1, 140_000), 501, "FRAME_ERROR - frame_too_large"},
		"truncated publish":        {methodFrame(1, wire.BasicPublish), 501, "FRAME_ERROR"},
		"truncated header":         {wire.AppendFrame(publishFrame(1), wire.FrameHeader, 1, []byte{0}), 501, "FRAME_ERROR"},
		"truncated properties":     {wire.Header{Properties: []byte{0x80, 0}}.Append(publishFrame(1), 1), 501, "FRAME_ERROR"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d := newScripted(t, script{options: func(o *Options) { o.MaxMessage = limit }}).opened()
			got := d.sends(wire.Heartbeat, publishFrames(1, "", "q", make([]byte, limit)))
			require.Contains(t, got.String(), "broker basic.publish 1", "a message at the limit")
			d.broker.put(wire.AppendAck(nil, 1, 1))
			// A proxy that tolerates the frames refuses this one, with another code.
			d.worker.put(c.frames, methodFrame(3, wire.ConnectionOpen))
			refusal(t, d.worker.until(wire.ConnectionClose), c.code, c.text)
		})
	}
}

func TestUnfinishedMessagesOfAllChannelsAreBounded(t *testing.T) {
	t.Parallel()
	// Bodies that find no memory are counted, but not kept.
	a := newAssembler(maxPartialBytes/2, func(int, bool) (int64, error) { return 0, errors.New("no memory") })
	piece := bodyFrame(0, 1<<20)
	send := func(ch uint16, announced, pieces int) (err error) {
		piece[2] = byte(ch)
		for _, f := range append([][]byte{publishFrame(ch), headerFrame(ch, announced<<20)}, slices.Repeat([][]byte{piece}, pieces)...) {
			if _, _, err = a.add(f, true); err != nil {
				break
			}
		}
		return err
	}
	require.NoError(t, send(1, 32, 31))
	require.NoError(t, send(2, 32, 32), "a finished message")
	require.NoError(t, send(2, 32, 31))
	require.NoError(t, send(3, 32, 2), "64 MiB")
	assert.ErrorContains(t, send(4, 32, 1), "506 RESOURCE_ERROR")
}

// batchesOf returns the number of commands in each batch that a buffer of frames gives, and how often a message may wait
// for memory.
func batchesOf(frames []byte, buffer int) (sizes []int, mayWait int) {
	r := bufio.NewReaderSize(bytes.NewReader(frames), buffer)
	a := newAssembler(1<<30, func(_ int, may bool) (int64, error) {
		if may {
			mayWait++
		}
		return 0, nil
	})
	for {
		commands, err := readBatch(r, a, 1<<30, func() error { return nil })
		if len(commands) > 0 {
			sizes = append(sizes, len(commands))
		}
		if err != nil {
			return sizes, mayWait
		}
	}
}

func TestCommandsOfOneReadAreABatchWithinBounds(t *testing.T) {
	t.Parallel()
	publish := func(size int) []byte { return publishFrames(1, "", "q", make([]byte, size)) }
	for name, c := range map[string]struct {
		frames  []byte
		buffer  int
		sizes   []int
		mayWait int
	}{
		"many commands":                      {bytes.Repeat(openFrame(1), 130), 4096, []int{128, 2}, 0},
		"many bytes":                         {bytes.Repeat(publish(100<<10), 12), 2 << 20, []int{11, 1}, 2},
		"an empty frame between commands":    {slices.Concat(openFrame(1), wire.Heartbeat, openFrame(2)), 4096, []int{2}, 0},
		"a small message behind a command":   {slices.Concat(openFrame(1), publish(10)), 4096, []int{2}, 0},
		"a message that may wait for memory": {slices.Concat(openFrame(1), publish(5000)), 4096, []int{1, 1}, 1},
		"a frame that is not complete":       {slices.Concat(openFrame(1), openFrame(2)), 2*len(openFrame(1)) - 1, []int{1, 1}, 0},
	} {
		sizes, mayWait := batchesOf(c.frames, c.buffer)
		assert.Equal(t, c.sizes, sizes, name)
		assert.Equal(t, c.mayWait, mayWait, "%s: the messages that may wait for memory", name)
	}
}
